//! Checks that code written for the client and SDK of version 0.3.0 still compiles, by using their
//! entire API.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use roost::client::model::{
    Access, AccessClient, AccessClients, AccessGrant, AccessTested, AccessToken, AccessUser, AclOf,
    AclRule, Change, ChangeKind, Changed, Checkup, Child, Children, ClosedSession, Cluster,
    Consumer, Create, CreateToken, Created, Deregistered, Deregistration, DigestAnswer, Done,
    Drain, DrainMany, Drained, DrainedMany, Encoding, Endpoint, Finding, Member, MemberStatus,
    Mode, MultiDone, MultiOp, MultiResult, NewAddresses, NodeStatus, NotDrained, Opaque,
    OpenedSession, Payload, PolicySet, Provider, ProviderName, RecordBackup, Registered,
    RenewedSession, Reset, Service, ServiceDelta, ServiceEvent, ServiceRefusal, ServiceSummary,
    ServiceVersion, Services, SessionDetail, SessionSummary, Sessions, SetGrant, SetLogins,
    SetUser, Snapshot, Stat, TestAccess, TokenCreated, Unparsable, Urgency, UserSet, Versions,
    WatchEvent, WatchState, WatchedService, WatchedZnode, WhoAmI, Znode, ZnodeChange,
    callable_host,
};
use roost::client::{
    Backup, Client, ConsulClient, Credentials, Error, EurekaClient, ReadOptions, Refusal, Servers,
    ServiceWatch, SseMessage, SseOverflow, SseParser, Watch, WatchFilter, WatchKind, encode_path,
    jittered, model,
};
use roost::probe::{Probe, ProbeFailure};
use roost::sdk::{
    Accrual, AccrualOptions, Backoff, Balancer, Cached, CallError, Discovery, DiskCache, Entries,
    Incarnations, Instance, Left, LookupError, MergeRule, NotReady, Origin, Picked, PoolOptions,
    Providers, Registrar, RegistrarOptions, Registration, RegistrationState, Registry,
    RequestError, ServiceList, ServicePool, ServiceProvider, SessionStore, ShutdownOptions,
    Subscription, SubscriptionOptions, merged, renew_after, sign,
};
use roost::tls::TlsFiles;
use roost::{client, sdk};
use serde_json::{Map, Value};
use tokio::sync::{mpsc, watch};

/// Returns a value of any type, for code that is compiled but never run.
fn any<T>() -> T {
    unreachable!("nothing calls it")
}

macro_rules! functions {
    ($($of:ident { $($name:ident($($given:ty),*) -> $output:ty;)* })*) => {
        $($({ let _: $output = $of::$name($(any::<$given>()),*); })*)*
    };
}

macro_rules! methods {
    ($($of:ident { $($name:ident($($given:ty),*) -> $output:ty;)* })*) => {
        $($({ let _: $output = any::<$of>().$name($(any::<$given>()),*); })*)*
    };
}

macro_rules! async_methods {
    ($($of:ident { $($name:ident($($given:ty),*) -> $output:ty;)* })*) => {
        $($({ let _: $output = any::<$of>().$name($(any::<$given>()),*).await; })*)*
    };
}

macro_rules! fields {
    ($($of:path { $($name:ident: $type:ty),* })*) => {
        $({ let it: $of = any::<$of>().clone(); $(let _: $type = it.$name;)* })*
    };
}

/// Matches exhaustively, because a new variant would break callers that do the same.
macro_rules! variants {
    ($($of:ident { $($name:ident $(($($value:tt)*))? $({ $($field:tt)* })?),* })*) => {
        $(match any::<$of>() { $($of::$name $(($($value)*))? $({ $($field)* })? => {})* })*
    };
}

macro_rules! implementations {
    ($($of:path { $($name:ident),* })*) => {
        $({ fn check<T: $of>() {} $(check::<$name>();)* })*
    };
}

fn functions() {
    functions! {
        Client { new(Vec<String>) -> Result<Client, Error>; }
        Credentials { from_env() -> Result<Option<Credentials>, Error>; from_file(&Path) -> Result<Credentials, Error>; }
        Servers { new(&[String], Option<&str>, TlsFiles) -> Result<Servers, Error>; }
        TlsFiles { from_env() -> TlsFiles; }
        Backoff { up_to(Duration) -> Backoff; }
        Balancer { new(AccrualOptions) -> Balancer; }
        DiskCache { open(&Path) -> io::Result<DiskCache>; }
        Instance { fixed(&str, u16) -> Instance; }
        Registrar { start(&[Registry], Vec<ServiceProvider>, &RegistrarOptions) -> Registrar; }
        Registration { new(&str, u16) -> Registration; }
        Registry {
            at(&str) -> Result<Registry, Error>; from_env() -> Result<Registry, Error>; new(&str, &[String]) -> Result<Registry, Error>;
        }
        ServicePool { fixed(&str, PoolOptions) -> Result<ServicePool, Error>; new(&Subscription, &str, PoolOptions) -> ServicePool; }
        ServiceProvider { new(&str, Registration) -> ServiceProvider; }
        SessionStore { open(&Path) -> io::Result<SessionStore>; }
        Finding { new(Urgency, &str, String, &str) -> Finding; }
        NodeStatus { new(DigestAnswer, u64) -> NodeStatus; }
    }

    methods! {
        Client {
            endpoint() -> &str; endpoints() -> &[String]; impatient() -> Client; in_namespace(&str) -> Client; namespace() -> &str;
            reads() -> ReadOptions; timeout() -> Duration; watch(&[WatchFilter], Option<u64>) -> Watch;
            watch_services(&[WatchedService]) -> ServiceWatch; with_credentials(&str, &str) -> Client;
            with_endpoints(Vec<String>) -> Result<Client, Error>; with_login(Credentials) -> Client;
            with_login_file(&Path) -> Result<Client, Error>; with_login_from_env() -> Result<Client, Error>;
            with_reads(ReadOptions) -> Client; with_session(&str) -> Client; with_timeout(Duration) -> Client; with_tls(TlsFiles) -> Client;
        }
        Credentials { authorization() -> String; }
        Error { code() -> &str; is(&str) -> bool; message() -> &str; retry_after_ms() -> u64; status() -> Option<u16>; }
        ServiceWatch { since() -> Option<u64>; }
        SseParser { push(&[u8]) -> Result<Vec<SseMessage>, SseOverflow>; }
        Watch { since() -> Option<u64>; }
        WatchKind { name() -> &'static str; }
        Probe { address() -> Option<SocketAddr>; }
        Accrual {
            failed(AccrualOptions, u64) -> bool; is_available() -> bool; probe_at_ms() -> Option<u64>; probing(AccrualOptions, u64) -> ();
            succeeded() -> bool;
        }
        Backoff { ceiling_ms() -> u64; failed(u64) -> Duration; failures() -> u32; succeeded() -> (); }
        Balancer {
            due(u64) -> Vec<Arc<Instance>>; next_probe_ms() -> Option<u64>; pick() -> Option<Arc<Instance>>;
            pick_except(&[String]) -> Option<Arc<Instance>>; pick_random(u64) -> Option<Arc<Instance>>;
            report(&Instance, bool, u64) -> bool; unavailable() -> Vec<String>; update(&[Arc<Instance>]) -> ();
        }
        DiskCache { load(&str, &str) -> Option<Cached>; store(&str, &str, u64, Vec<Instance>) -> io::Result<()>; }
        Incarnations { refuses(&str, u64) -> bool; }
        Instance { addr() -> String; has_announced_leave() -> bool; is_healthy() -> bool; wants_traffic() -> bool; }
        Picked { addr() -> String; failed() -> (); succeeded() -> (); }
        Providers { callable() -> Vec<Arc<Instance>>; }
        Registrar { incarnations() -> Incarnations; states() -> watch::Receiver<Vec<(Arc<str>, RegistrationState)>>; }
        RegistrationState { is_alarm() -> bool; }
        Registry {
            client() -> Client; in_namespace(&str) -> Registry; name() -> &str; register_in_background(&str, Registration) -> Registrar;
            service(&str) -> ServicePool; with_login(Credentials) -> Registry; with_login_file(&Path) -> Result<Registry, Error>;
            with_tls(TlsFiles) -> Registry;
        }
        ServiceList {
            change(u64, Entries, &[String], u64) -> bool; end_guard(u64, u64) -> bool; forget(&[String]) -> (); is_guarded() -> bool;
            origin() -> Origin; refusal() -> Option<&Error>; replace(u64, Entries, u64) -> bool; restore(u64, Vec<Instance>) -> bool;
            sign() -> u64; unconfirm(Error) -> bool; zxid() -> u64;
        }
        ServicePool {
            in_group(&str) -> ServicePool; pick() -> Result<Picked, LookupError>; pick_except(&[String]) -> Result<Picked, LookupError>;
            pick_random() -> Result<Picked, LookupError>; unavailable() -> Vec<String>; with_attempts(usize) -> ServicePool;
            with_timeout(Duration) -> ServicePool;
        }
        ServiceProvider { id() -> String; }
        SessionStore { add(&str, &str) -> (); keep(&str, &str) -> (); remove(&str, &str) -> (); tokens(&str) -> Vec<String>; }
        Subscription { changes() -> watch::Receiver<u64>; providers(&str) -> Result<Arc<Providers>, LookupError>; want(&str) -> (); }
        Finding { of_nodes(Vec<u64>) -> Finding; of_services(Vec<String>) -> Finding; }
        Mode { name() -> &'static str; }
        PolicySet { text() -> String; }
        RenewedSession { next_renewal(Duration) -> Duration; }
    }

    let _: String = encode_path(any());
    let _: Duration = jittered(any());
    let _: Result<String, String> = callable_host(any());
    let _: Vec<Arc<Instance>> = merged(any::<&[&ServiceList]>(), any());
    let _: Duration = renew_after(any(), any(), any());
    let _: u64 = sign(any::<&Vec<Instance>>());
    let list: ServiceList = any();
    let _: Vec<&Arc<Instance>> = list.members().chain(list.shown()).collect();
}

#[expect(deprecated, reason = "programs may use them still")]
async fn async_functions() {
    async_methods! {
        Backup { next() -> Result<Option<Vec<u8>>, Error>; }
        Client {
            access() -> Result<Access, Error>; access_clients(Option<&str>) -> Result<AccessClients, Error>;
            acl(&str, ReadOptions) -> Result<AclOf, Error>; add_learner(&Member) -> Result<Value, Error>;
            audit(u64, Option<usize>) -> Result<Value, Error>; backup() -> Result<Backup, Error>;
            backup_without_secrets() -> Result<Backup, Error>; checkup() -> Result<Checkup, Error>;
            children(&str, bool, bool, ReadOptions) -> Result<Children, Error>; close_session(&str) -> Result<ClosedSession, Error>;
            cluster() -> Result<Cluster, Error>; confirm_removal((&str, Value), &str) -> Result<Value, Error>;
            create(&Create) -> Result<Created, Error>; create_token(&CreateToken) -> Result<TokenCreated, Error>;
            delete(&str, Option<i32>) -> Result<Done, Error>; deregister(&str, &str, bool) -> Result<Done, Error>;
            deregister_all(&Deregistration) -> Result<Deregistered, Error>; digest() -> Result<DigestAnswer, Error>;
            drain(&str, &str, &Drain) -> Result<Drained, Error>; drain_instance(&str, &Drain) -> Result<Drained, Error>;
            drain_warning(Option<&str>, &str) -> Result<Option<String>, Error>; get(&str, ReadOptions) -> Result<Znode, Error>;
            history(Option<&str>, Option<&str>) -> Result<Value, Error>; init_cluster(&[Member]) -> Result<Value, Error>;
            multi(&[MultiOp]) -> Result<MultiDone, Error>; node_status() -> Result<NodeStatus, Error>;
            open_session(u64) -> Result<OpenedSession, Error>; policies(Option<&str>) -> Result<Value, Error>;
            policy(&str, &str) -> Result<Value, Error>; prefer_ready_endpoint() -> (); promote(u64) -> Result<Value, Error>;
            protection(Option<&str>) -> Result<Value, Error>; ready() -> Result<(), Error>;
            record_backup(&RecordBackup) -> Result<(), Error>; register(&str, &Registration) -> Result<Registered, Error>;
            remove_grant(&str, Option<&str>) -> Result<Done, Error>; remove_member(u64) -> Result<Value, Error>;
            remove_policy(&str, &str, Option<&str>) -> Result<Done, Error>; remove_user(&str, Option<&str>) -> Result<Done, Error>;
            renew_session(&str) -> Result<RenewedSession, Error>;
            restore(Option<&[Member]>, mpsc::Receiver<io::Result<Vec<u8>>>) -> Result<Value, Error>;
            revoke_token(&str, Option<&str>) -> Result<Done, Error>; search(&str, Option<&str>) -> Result<Value, Error>;
            search_audit(&str, u64, Option<usize>) -> Result<Value, Error>; search_znodes(&str, &str, Option<&str>) -> Result<Value, Error>;
            service(&str) -> Result<Service, Error>; service_with(&str, ReadOptions) -> Result<Service, Error>;
            services() -> Result<Services, Error>; session(&str) -> Result<SessionDetail, Error>; sessions() -> Result<Sessions, Error>;
            set(&str, Vec<u8>, Option<i32>) -> Result<Changed, Error>; set_acl(&str, &[AclRule], Option<i32>) -> Result<Changed, Error>;
            set_addresses(&NewAddresses) -> Result<Value, Error>; set_grant(&str, &SetGrant) -> Result<Done, Error>;
            set_logins(&SetLogins) -> Result<Done, Error>; set_policy(&str, &str, &Value) -> Result<PolicySet, Error>;
            set_user(&str, &SetUser) -> Result<UserSet, Error>; test_access(&TestAccess) -> Result<AccessTested, Error>;
            test_policy(&Value) -> Result<Value, Error>; transfer_leader(u64) -> Result<Value, Error>;
            troubled_services(Option<&str>) -> Result<Value, Error>; versions(&[String]) -> Result<Versions, Error>;
            who_am_i(Option<&str>) -> Result<WhoAmI, Error>;
        }
        ConsulClient {
            deregister(&str) -> Result<(), Error>; instances() -> Result<Vec<Value>, Error>; pass(&str) -> Result<(), Error>;
            register(&Value) -> Result<(), Error>;
        }
        EurekaClient {
            apps() -> Result<Value, Error>; cancel(&str, &str) -> Result<(), Error>; register(&str, &Value) -> Result<(), Error>;
            renew(&str, &str) -> Result<(), Error>;
        }
        ServiceWatch { next() -> Result<ServiceEvent, Error>; }
        Watch { next() -> Result<WatchEvent, Error>; }
        Probe { run() -> Result<(), ProbeFailure>; }
        Registrar { registered(Duration) -> Result<(), Error>; shutdown(ShutdownOptions) -> Vec<Left>; withdraw() -> Vec<Left>; }
        Registry { refresh() -> Result<(), Error>; register(&str, Registration) -> Result<Registrar, Error>; }
        Subscription { discover(&str, Duration) -> Result<Arc<Providers>, LookupError>; ready(Duration) -> Result<(), NotReady>; }
    }

    let _: Result<Subscription, NotReady> = Subscription::start(any(), any(), any()).await;
    let _: Result<(), Error> = any::<Registrar>().update("shop", |it| it.weight = None).await;
    let pool: ServicePool = any();
    let _: Result<u8, RequestError<String>> = pool.request(|_: Picked| async { Ok(1) }).await;
    let _: Result<u8, CallError<String>> = pool.call(1, |_: Picked| async { Ok(1) }).await;
}

#[expect(deprecated, reason = "programs may use them still")]
fn types() {
    fields! {
        Refusal { code: String, message: String, multi_index: Option<u32>, retry_after_ms: Option<u64>, status: u16, zk_code: Option<i32> }
        SseMessage { data: String, event: String, id: Option<String> }
        WatchFilter { kind: WatchKind, path: String }
        ProbeFailure { code: Option<i32>, why: String }
        TlsFiles { ca: Option<PathBuf>, certificate: Option<PathBuf>, key: Option<PathBuf> }
        AccrualOptions { failures: u32, probe_interval_ms: u64 }
        Cached { instances: Vec<Instance>, registry: String, service: String, sign: String, zxid: u64 }
        Entries { instances: Vec<Instance>, opaque: Vec<(String, u64)> }
        Left { drained: Vec<(String, Drained)>, error: Option<Error>, registry: String }
        Picked { instance: Arc<Instance> }
        PoolOptions { accrual: AccrualOptions, probe_timeout: Duration }
        Providers { instances: Vec<Arc<Instance>>, is_guarded: bool, is_stale: bool, revision: u64 }
        RegistrarOptions { exit_if_cannot_register: Option<Duration>, sessions: SessionStore, ttl: Duration }
        ServiceProvider { name: String, registration: Registration }
        ShutdownOptions { drain: Duration, grace: Duration }
        SubscriptionOptions { cache_dir: Option<PathBuf>, compare: Duration, discovery: Discovery, guard: Duration, merge: MergeRule }
        Access { grants: Vec<AccessGrant>, logins_required: bool, tokens: Vec<AccessToken>, users: Vec<AccessUser>, zxid: u64 }
        AccessClient { address: String, at_risk: bool, ephemerals: Vec<String>, session: Option<String> }
        AccessClients { clients: Vec<AccessClient>, more: bool, unknown: Vec<u64>, zxid: u64 }
        AccessGrant { may: String, name: String, pattern: String, to: Vec<String> }
        AccessTested { allowed: bool, grant: Option<String>, logins_required: bool }
        AccessToken { expires_at_ms: u64, id: String, user: String }
        AccessUser { groups: Vec<String>, name: String, sasl: bool }
        AclOf { acl: Vec<AclRule>, stat: Stat, zxid: u64 }
        AclRule { id: String, perms: String, scheme: String }
        Change { changes: Vec<ZnodeChange>, zxid: u64 }
        Changed { stat: Stat, zxid: u64 }
        Checkup { answered: Vec<u64>, findings: Vec<Finding>, node: u64, zxid: u64 }
        Child { name: String, payload: Payload, stat: Option<Stat> }
        Children { children: Vec<Child>, next: Option<String>, path: String, stat: Stat, zxid: u64 }
        ClosedSession { removed: u64, zxid: u64 }
        Cluster {
            accepts_writes: Option<bool>, applied: Option<u64>, change: Option<String>, cluster_id: Option<String>, committed: Option<u64>,
            digest: String, feature_level: u32, last_log: Option<u64>, leader: Option<u64>, logins_required: Option<bool>,
            members: Vec<MemberStatus>, node: u64, obstacle: Option<String>, purged: Option<u64>, snapshot: Option<u64>, state: String,
            term: u64, zxid: u64
        }
        Consumer { id: String, metadata: BTreeMap<String, String>, session: Option<String> }
        Create { acl: Vec<AclRule>, data: Vec<u8>, mode: Mode, parents: bool, path: String, sequential: bool, ttl_ms: Option<u64> }
        CreateToken { reason: Option<String>, ttl_s: Option<u64>, user: String }
        Created { path: String, stat: Stat, zxid: u64 }
        Deregistered { dry_run: bool, removed: Vec<String>, session_closed: bool, tombstones: Vec<String>, zxid: u64 }
        Deregistration {
            block_ms: Option<u64>, dry_run: bool, instance: Option<String>, ip: Option<String>, pattern: Option<String>,
            providers: Option<Vec<ProviderName>>, reason: Option<String>, selector: Option<BTreeMap<String, String>>,
            services: Option<Vec<String>>, session: Option<String>
        }
        DigestAnswer { applied: Option<u64>, digest: String, node: u64, zxid: u64 }
        Done { zxid: u64 }
        Drain { deadline_ms: u64, reason: Option<String>, wait: String, wait_ms: Option<u64> }
        DrainMany {
            deadline_ms: u64, dry_run: bool, instances: Option<Vec<String>>, ip: Option<String>, pattern: Option<String>,
            reason: Option<String>, selector: Option<BTreeMap<String, String>>, services: Option<Vec<String>>
        }
        Drained { lagging: u64, notified: u64, path: String, unknown: Vec<u64>, warning: Option<String>, zxid: u64 }
        DrainedMany { dry_run: bool, instances: Vec<String>, refused: Vec<NotDrained>, unserved: Vec<String>, zxid: u64 }
        Endpoint { host: String, port: u16, protocol: String }
        Finding { code: String, message: String, nodes: Vec<u64>, remedy: String, services: Vec<String>, urgency: Urgency }
        Instance {
            group: Option<String>, health: Option<String>, host: String, id: String, incarnation: u64, layout: String,
            metadata: BTreeMap<String, String>, modified: u64, path: String, port: u16, status: String, weight: u32
        }
        Member { http_addr: String, node: u64, peer_addr: String, zk_addr: Option<String> }
        MemberStatus {
            clock_ahead_ms: Option<i64>, feature_level: Option<u32>, lag: Option<u64>, matched: Option<u64>, member: Member, role: String,
            version: Option<String>
        }
        MultiDone { results: Vec<MultiResult>, zxid: u64 }
        MultiResult { path: Option<String>, stat: Option<Stat> }
        NewAddresses { http_addr: Option<String>, node: u64, peer_addr: Option<String>, zk_addr: Option<String> }
        NodeStatus { not_ready: Option<String>, serves: BTreeMap<String, String>, stalled_percent: Option<u64>, state: DigestAnswer }
        NotDrained { message: String, path: String }
        Opaque { id: String, incarnation: u64, modified: u64, path: String, reason: String }
        OpenedSession { session: String, timeout_ms: u64, token: String, zxid: u64 }
        model::Origin { incarnation: u64, layout: String, path: String, session: Option<String> }
        PolicySet { warnings: Vec<String>, zxid: u64 }
        Provider {
            czxid: u64, declared: BTreeMap<String, Value>, endpoints: Vec<Endpoint>, group: Option<String>, health: String, host: String,
            id: String, incarnation: u64, layout: String, metadata: BTreeMap<String, String>, metadata_revision: Option<String>,
            modified: u64, origins: Vec<model::Origin>, path: String, port: u16, release: Option<String>, session: Option<String>, status: String,
            version: i32, weight: u32
        }
        ProviderName { id: String, namespace: Option<String>, service: String }
        RecordBackup { plain: bool, zxid: u64 }
        Registered { id: String, incarnation: u64, name: String, path: String, zxid: u64 }
        Registration {
            group: Option<String>, host: String, id: Option<String>, metadata: BTreeMap<String, String>, metadata_revision: Option<String>,
            more: Map<String, Value>, namespace: Option<String>, port: u16, service: Option<String>, status: Option<String>,
            takes_over: Option<String>, weight: Option<u32>
        }
        RenewedSession { next_renew_ms: Option<u64>, session: String, timeout_ms: u64 }
        Reset { reason: String, zxid: u64 }
        Service { consumers: Vec<Consumer>, name: String, providers: Vec<Provider>, unparsable: Vec<Unparsable>, zxid: u64 }
        ServiceDelta {
            remove: Vec<String>, service: String, sign: Option<String>, silent: Option<Vec<String>>, to: u64, unparsable: Vec<Opaque>,
            upsert: Vec<Instance>
        }
        ServiceRefusal { code: String, service: String }
        ServiceSummary { consumers: u64, name: String, providers: u64 }
        ServiceVersion { revision: u64, sign: String }
        Services { next: Option<String>, services: Vec<ServiceSummary>, zxid: u64 }
        SessionDetail { ephemerals: Vec<String>, session: String, timeout_ms: u64, zxid: u64 }
        SessionSummary { ephemerals: u64, session: String, timeout_ms: u64 }
        Sessions { next: Option<String>, sessions: Vec<SessionSummary>, zxid: u64 }
        SetGrant { may: String, pattern: String, reason: Option<String>, to: Vec<String> }
        SetLogins { reason: Option<String>, required: bool }
        SetUser { groups: Option<Vec<String>>, new_password: bool, password: Option<String>, reason: Option<String>, sasl: Option<bool> }
        Snapshot { watches: Vec<WatchState>, zxid: u64 }
        Stat {
            aversion: i32, ctime_ms: u64, cversion: i32, czxid: u64, data_length: u32, ephemeral_owner: Option<String>, mtime_ms: u64,
            mzxid: u64, num_children: u32, pzxid: u64, version: i32
        }
        TestAccess { may: String, path: String, who: String }
        TokenCreated { expires_at_ms: u64, id: String, token: String, zxid: u64 }
        Unparsable { id: String, reason: String }
        UserSet { password: Option<String>, zxid: u64 }
        Versions { refused: BTreeMap<String, String>, versions: BTreeMap<String, ServiceVersion>, zxid: u64 }
        WatchState { exists: bool, kind: String, path: String, znodes: Vec<WatchedZnode> }
        WatchedService { name: String, since: Option<u64> }
        WatchedZnode { path: String, payload: Payload, stat: Option<Stat> }
        WhoAmI {
            groups: Vec<String>, logins_required: bool, may: Vec<String>, name: String, path: String, superuser: bool, user: Option<String>,
            zxid: u64
        }
        Znode { path: String, payload: Payload, stat: Stat, zxid: u64 }
        ZnodeChange { kind: ChangeKind, path: String, payload: Payload, stat: Option<Stat> }
    }

    variants! {
        Credentials { Password { name: _, password: _ }, Token(_) }
        Error { BadAnswer(_), Invalid(_), Refused(_), Timeout(_), Unreachable(_) }
        ReadOptions { Linearizable, Sequential { min_zxid: _ }, Stale }
        WatchKind { Children, ChildrenData, Data, Subtree }
        Probe { Grpc { addr: _, service: _ }, Http { url: _ }, Tcp { addr: _ } }
        Discovery { Eager { wait: _, fail_fast: _ }, Lazy }
        LookupError { Empty { service: _ }, NoKnownProviders { service: _, why: _ }, NoneWanted { service: _ } }
        MergeRule { FirstWithTraffic, Union }
        Origin { Cache, Registry, Unknown }
        RegistrationState { Late(_), Left, Lost(_), Registered { zxid: _ }, Registering(_) }
        ChangeKind { Changed, Created, Deleted }
        Encoding { Base64, Utf8 }
        Mode { Container, Ephemeral, Persistent, Ttl }
        MultiOp {
            Check { path: _, version: _ }, Create { path: _, payload: _, mode: _, sequential: _, ttl_ms: _ },
            Delete { path: _, version: _ }, Set { path: _, payload: _, version: _ }
        }
        ServiceEvent { Delta(_), Progress { zxid: _ }, Refused(_), Reset(_), Snapshot(_) }
        WatchEvent { Change(_), Progress { zxid: _ }, Reset(_), Snapshot(_) }
    }

    let _: [Urgency; 3] = [Urgency::Critical, Urgency::Notice, Urgency::Warning];
    match any::<RequestError<()>>() {
        RequestError::Failed { addr: _, error: () } | RequestError::NoInstance(_) => {}
        RequestError::TimedOut { addr: _, after: _ } => {}
        _ => {}
    }
    let (CallError::Failed(()) | CallError::Nobody(_)) = any::<CallError<()>>();
    let (NotReady(_), Payload(_), ConsulClient(_), EurekaClient(_)) =
        any::<(NotReady, Payload, ConsulClient, EurekaClient)>();

    let _: sdk::Service = any::<ServiceProvider>();
    let _: (client::Probe, client::ProbeFailure, client::TlsFiles) =
        any::<(Probe, ProbeFailure, TlsFiles)>();
    let _: (Registration, Entries) = (any::<SocketAddr>().into(), any::<Vec<Instance>>().into());
    let _: [&str; 7] = [
        Credentials::AUTH,
        Credentials::AUTH_FILE,
        Registry::ENDPOINTS,
        Registry::ENDPOINTS_DEFAULT,
        TlsFiles::CA,
        TlsFiles::CERTIFICATE,
        TlsFiles::KEY,
    ];

    implementations! {
        Clone {
            Backoff, Balancer, Client, ConsulClient, DiskCache, Error, EurekaClient, Incarnations, Probe, Registry, RegistrationState,
            Servers, ServiceList, ServicePool, SessionStore, Subscription
        }
        Copy {
            AccrualOptions, ChangeKind, Discovery, Encoding, MergeRule, Mode, Origin, PoolOptions, ReadOptions, ShutdownOptions,
            SseOverflow, Urgency, WatchKind
        }
        Default {
            Access, AccessClient, AccessClients, AccessGrant, AccessTested, AccessToken, AccessUser, Accrual, AccrualOptions, Backoff,
            Balancer, Create, CreateToken, Deregistration, Encoding, Entries, Incarnations, MergeRule, Mode, MultiResult, NewAddresses,
            Origin, Payload, PoolOptions, Provider, ProviderName, Providers, ReadOptions, RecordBackup, Refusal, RegistrarOptions,
            Registration, ServiceList, SessionStore, SetGrant, SetLogins, SetUser, ShutdownOptions, SseParser, Stat, SubscriptionOptions,
            TestAccess, TlsFiles, TokenCreated, UserSet, WhoAmI
        }
        Display { AclRule, Probe, ProbeFailure, WatchFilter }
        FromStr { AclRule, Credentials, Probe }
        std::error::Error { Error, LookupError, NotReady }
    }
}

#[test]
fn programs_written_for_version_0_3_compile() {
    fn assert_spawnable(_: impl Future<Output = ()> + Send) {}
    let _ = (functions, types);
    assert_spawnable(async_functions());
}
