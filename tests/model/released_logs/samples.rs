//! Znodes that the feature levels interpret differently. In all of them, `#` stands for a digit.

pub(super) const NATIVE: &str =
    r#"{"host":"10.0.0.#","port":80,"weight":100,"metadata":{"zone":"a"},"status":"up"}"#;
pub(super) const CURATOR: &str = r#"{"name":"app","id":"i#","address":"10.0.0.#","port":80}"#;
const SERVERSET: &str = r#"{"serviceEndpoint":{"host":"10.0.0.#","port":80},"status":"ALIVE"}"#;
const APPLICATION: &str = r#"{"ID":"x","ServiceName":"shop","Host":"10.0.0.#","Port":80}"#;
pub(super) const POD_COPY: &str =
    r#"{"host":"10.0.0.#","port":80,"weight":100,"metadata":{"roost-mirror-cluster":"default"}}"#;

/// Registrations, and locks that resemble them, as paths and data. The prefix `java:` stands for a
/// Java-serialized string.
pub(super) const ZNODES: &[(&str, &str)] = &[
    // The native layout.
    ("/services/web/providers/i#", NATIVE),
    (
        "/services/web/providers/i#",
        r#"{ "port": 80, "host": "10.0.0.#", "big": 123456789012345678901234, "x": 1.50 }"#,
    ),
    ("/services/web/providers/i#", r#"{"host":"10.0.0.#","port":"80","weight":5.0}"#),
    ("/services/web/providers/i#", r#"{"host":"10.0.0.#","port":80,"roost_run_id":"first"}"#),
    ("/services/web/providers/i#", r#"{"host":"10.0.0.#","port":80,"roost_run_id":"second"}"#),
    ("/services/web/providers/r#", r#"{"host":"10.0.0.#","port":80,"removed_after_ms":2000}"#),
    (
        "/services/web/providers/web@h#",
        r#"{"host":"10.0.0.#","port":80,"metadata":{"consul.service":"{\"id\":\"web\",\"node\":\"h#\",\"checks\":[{\"id\":\"a\",\"ttl_ms\":9000,\"deregister_after_ms\":3000,\"status\":\"passing\"}]}"}}"#,
    ),
    (
        "/services/web/providers/web@h#",
        r#"{"host":"10.0.0.#","port":80,"metadata":{"consul.service":"{\"id\":\"web\",\"node\":\"h#\",\"checks\":[{\"id\":\"a\",\"probe\":\"tcp://10.0.0.#:80\",\"status\":\"critical\",\"failing_since_ms\":9}]}"}}"#,
    ),
    (
        "/services/web/providers/named@h#",
        r#"{"host":"10.0.0.#","port":80,"metadata":{"consul.service":"{\"id\":\"named\",\"node\":\"h#\",\"checks\":[{\"id\":\"a\",\"probe\":\"tcp://h#.example:80\",\"status\":\"passing\"}]}"}}"#,
    ),
    (
        "/services/web/providers/portless@h#",
        r#"{"host":"10.0.0.#","port":0,"metadata":{"consul.service":"{\"id\":\"portless\",\"node\":\"h#\"}"}}"#,
    ),
    ("/services/web/providers/pod#-80", POD_COPY),
    ("/services/web/providers/lock-000000000#", NATIVE),
    ("/services/web/consumers/c#", ""),
    ("/ns/dev/services/web/providers/i#", NATIVE),
    // Curator and Spring Cloud.
    ("/services/app/i#", CURATOR),
    ("/services/app/leader", CURATOR),
    ("/services/app/latch-000000000#", CURATOR),
    ("/services/app/lock", "http://10.0.0.#:80"),
    (
        "/services/app/i#",
        r#"{"name":"app","id":"i#","address":"10.0.0.#","port":"","sslPort":"80"}"#,
    ),
    ("/services/app/i#", r#"{"name":"app","id":"i#","address":"10.0.0.#","port":80,"sslPort":""}"#),
    (
        "/services/app/i#",
        r#"{"name":"app","id":"i#","address":"10.0.0.#","port":80,"payload":{"@class":"org.springframework.cloud.zookeeper.discovery.ZookeeperInstance","metadata":{"instance_status":"UP"}}}"#,
    ),
    // Dubbo.
    ("/dubbo/Api/providers/dubbo%3A%2F%2F10.0.0.#%3A80%2FApi%3Fzone%3Da%26query%3Da%3Db", ""),
    ("/dubbo/Api/providers/dubbo%3A%2F%2F10.0.0.#%3A80%2FApi%3Fversion%3D2", ""),
    ("/dubbo/Api/providers/dubbo%3A%2F%2F10.0.0.#%3A80%2FApi%3Fgroup%3Da%2520b", ""),
    ("/dubbo/Api/providers/dubbo%3A%2F%2F10.0.0.#%2FApi", ""),
    ("/dubbo/Api/providers/dubbo%3A%2F%2F10.0.0.#%3A80%2FApi%3Fgroup%3Da%2526b", ""),
    ("/dubbo/Api/consumers/consumer%3A%2F%2F10.0.0.#%2FApi", ""),
    // Other frameworks.
    ("/motan/main/Api/server/10.0.0.#:80", "java:motan://10.0.0.#:80/Api?group=main"),
    ("/microservices/user/k#", r#"{"id":"k#","name":"user","endpoints":["grpc://10.0.0.#:80"]}"#),
    (
        "/microservices/user/leader",
        r#"{"id":"k#","name":"user","endpoints":["grpc://10.0.0.#:80"]}"#,
    ),
    ("/serverset/cache/member_000000000#", SERVERSET),
    // The textbook layout.
    ("/service/web/provider/10.0.0.#:80", ""),
    ("/service/web/provider/10.0.0.#:80", r#"{"weight":0}"#),
    ("/service/web/provider/10.0.0.#%3A80", "10.9.9.9:99"),
    ("/service/web/provider/10.0.0.#:80-0000000007", ""),
    ("/service/web/provider/t#", NATIVE),
    ("/service/web/provider/t#", "http://10.0.0.#/web?weight=5&zone=a"),
    ("/service/web/provider/t#", r#"{"ip":"10.0.0.#","port":"80","enabled":false}"#),
    ("/service/web/provider/t#", r#"{"serviceHost":"10.0.0.#","servicePort":80,"status":"DOWN"}"#),
    ("/service/web/provider/t#", "12:30"),
    ("/service/web/provider/server000000000#", "10.0.0.#:80"),
    ("/service/web/provider/leader", "10.0.0.#:80"),
    ("/service/web/provider/n_000000000#", "10.0.0.#:80"),
    ("/service/web/consumer/c#", "10.0.0.#:80"),
    // Places that only a policy describes.
    ("/workers/w#", "http://10.0.0.#:80"),
    ("/workers/w#", "java:http://10.0.0.#:80"),
    ("/workers/w#", NATIVE),
    ("/workers/lock-000000000#", "http://10.0.0.#:80"),
    ("/workers/member_000000000#", SERVERSET),
    ("/custom/cart/n#", r#"{"at":["10.0.0.#:80"]}"#),
    ("/services/cart/nodes/n#", r#"{"at":"10.0.0.#:80"}"#),
    ("/services/cart/nodes/lock-000000000#", r#"{"at":"10.0.0.#:80"}"#),
    ("/ns/@other/etcd/shop/=e#", r#"{"Op":0,"Addr":"10.0.0.#:80"}"#),
    ("/locks/l#", ""),
    // etcd keys.
    ("/etcd/shop/=e#", r#"{"Op":0,"Addr":"10.0.0.#:80","Metadata":{"zone":"a"}}"#),
    ("/etcd/shop/=e#", r#"{"Addr":"10.0.0.#:80"}"#),
    ("/etcd/shop/=75#", "10.0.0.#:80"),
    ("/etcd/shop/=k#", r#"{"id":"k#","name":"shop","endpoints":["grpc://10.0.0.#:80"]}"#),
    ("/etcd/shop/=10.0.0.#:80", APPLICATION),
    ("/etcd/shop/=leader", APPLICATION),
    ("/etcd/shop/=10.0.0.#:80", r#"{"network":"tcp","address":"10.0.0.#:80","weight":5}"#),
    ("/etcd/shop/=shop-#", r#"{"name":"shop","nodes":[{"id":"shop/#","address":"10.0.0.#:80"}]}"#),
    ("/etcd/shop/=tri%3A%2F%2F10.0.0.#%3A80%2FApi%3Finterface%3DApi", ""),
    ("/etcd/config/#/=size", "#"),
];

/// The URLs of Dubbo configurators, without `override://`.
pub(super) const DUBBO_RULES: &[&str] = &[
    "0.0.0.0/Api?weight=5",
    "0.0.0.0/Api?weight=5&version=*",
    "0.0.0.0/Api?weight=5&version=2",
    "0.0.0.0/Api?weight=5&group=a b",
    "0.0.0.0/Api?weight=5&group=a%20b",
    "0.0.0.0/Api?weight=5&group=a%26b&roost=1",
    "0.0.0.0/Api?weight=5&group=a%2526b&roost=1",
    "0.0.0.0/Api?weight=5&~query=a%3Db&roost=1",
    "0.0.0.0/Api?weight=5&side=provider",
    "0.0.0.0/Api?weight=5&side=consumer&roost=1",
    "0.0.0.0/Api?weight=5&~zone=b",
    "0.0.0.0/Api?weight=5&providerAddresses=10.0.0.2:80",
    "10.0.0.1/Api?disabled=true",
    "10.0.0.1:80/Api?weight=5&configVersion=v2.7",
];

/// Policies, as their paths below `/roost/policies` and their fields.
pub(super) const POLICIES: &[(&str, &str)] = &[
    ("removal/workers", r#""pattern":"/workers","window_s":5,"max_hold_s":10"#),
    ("removal/all", r#""pattern":"/**","window_s":20,"max_hold_s":10"#),
    ("removal/web", r#""pattern":"/services/web/providers","min_keep":#,"window_s":5"#),
    ("removal/motan", r#""pattern":"/motan/main/Api/server","mode":"observe""#),
    (
        "layout/custom",
        r#""pattern":"/custom/{service}/{id}","read":"json","fields":{"address":"/at/0"}"#,
    ),
    (
        "layout/nodes",
        r#""pattern":"/services/{service}/nodes/{id}","read":"json","fields":{"address":"at"}"#,
    ),
    ("overrides/web", r#""pattern":"/services/web/providers/*","weight":#,"labels":{"zone":"b"}"#),
    ("overrides/host", r#""pattern":"/**","ip":"10.0.0.#","status":"out_of_service""#),
    ("overrides/zone", r#""pattern":"/**","selector":{"zone":"a"},"weight":0"#),
    ("overrides/workers", r#""pattern":"/workers/*","status":"draining""#),
    ("overrides/textbook", r#""pattern":"/service/web/provider/*","weight":#"#),
    ("curator/web", r#""pattern":"/services/web""#),
    ("liveness/off", r#""pattern":"/**","mode":"off""#),
    ("folders/off", r#""pattern":"/**","mode":"off""#),
    ("history/off", r#""pattern":"/**","keep":false"#),
];

/// Other znodes that change what the tree does, as paths and data.
pub(super) const SETTINGS: &[(&str, &str)] = &[
    ("/roost/tombstones/ip=10.0.0.2@%2F**", ""),
    ("/roost/tombstones/ip=10.0.0.3:80@%2F**", ""),
    ("/roost/tombstones/ip=10.0.0.1@%2Fworkers%2F*", ""),
    ("/roost/tombstones/path=%2Fservices%2Fapp%2Fi1", ""),
    (
        "/zookeeper/quota/services/web/zookeeper_limits",
        "count=-1,bytes=-1=;byteHardLimit=-1;countHardLimit=1#",
    ),
    ("/roost/access/blocks/10.0.0.9", r#"{"client":"10.0.0.9","set_by":"test"}"#),
    ("/roost/sites/exempt/%2Fservices%2Fweb%2Fproviders/i#", ""),
    ("/zookeeper/quota/services/web/zookeeper_stats", "count=0,bytes=0"),
];

/// The records of a named Consul node whose check is passing, has a warning, is critical, or has
/// been removed.
pub(super) const CONSUL_NODES: &[(&str, &str)] = &[
    (
        "/consul/nodes/h#",
        r#"{"name":"h#","address":"10.0.0.#","checks":[{"id":"a","status":"passing"}]}"#,
    ),
    (
        "/consul/nodes/h#",
        r#"{"name":"h#","address":"10.0.0.#","checks":[{"id":"a","status":"warning"}]}"#,
    ),
    (
        "/consul/nodes/h#",
        r#"{"name":"h#","address":"10.0.0.#","checks":[{"id":"a","status":"critical"}]}"#,
    ),
    ("/consul/nodes/h#", r#"{"name":"h#","address":"10.0.0.#"}"#),
];

/// The path of a named node or an instance, and the id of one of its checks.
pub(super) type Tie = (&'static str, Option<&'static str>);

/// What a Consul session can be tied to.
pub(super) const TIES: &[Tie] = &[
    ("/consul/nodes/h1", None),
    ("/consul/nodes/h1", Some("a")),
    ("/services/web/providers/web@h1", Some("a")),
];
