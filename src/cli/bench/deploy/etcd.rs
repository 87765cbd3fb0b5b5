//! Providers and consumers that use etcd like the `endpoints` package of its Go client.
//!
//! A provider puts a key under a lease, and revokes the lease when it stops. A consumer reads each
//! service's prefix, and then watches all of them on one stream. The Go client leaves the timeouts
//! of calls to the application. Here, a call may take as long as a lease lasts.

use std::convert::Infallible;

use bytes::Bytes;
use futures::stream::{self, StreamExt};
use hyper::body::Frame;
use prost::Message;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use super::client::{DRAIN_GRACE, DeployClient, ProviderControl};
use super::lists::{ConsumerList, ConsumerLists};
use super::plan::{BenchInstance, BenchService, PORT};
use super::progress::ClientActivity;
use crate::cli::bench::connection::{CONNECTION_LOST, connection_lost, within};
use crate::cli::bench::etcd_messages::{
    LeaseGrantRequest, LeaseRequest, LeaseResponse, PutRequest, RangeRequest, RangeResponse,
    WatchCreateRequest, WatchRequest, WatchResponse,
};
use crate::cli::bench::grpc::{Grpc, grpc_frame};
use crate::cli::bench::reconnect::{ETCD_CONNECT_TIMEOUT, EXPIRED};

const RANGE: &str = "etcdserverpb.KV/Range";
const PUT: &str = "etcdserverpb.KV/Put";
const DELETE: &str = "etcdserverpb.KV/DeleteRange";
const WATCH: &str = "etcdserverpb.Watch/Watch";
const GRANT: &str = "etcdserverpb.Lease/LeaseGrant";
const KEEP_ALIVE: &str = "etcdserverpb.Lease/LeaseKeepAlive";
const REVOKE: &str = "etcdserverpb.Lease/LeaseRevoke";

fn service_range(service: BenchService) -> RangeRequest {
    // The character after the slash is 0.
    let name = service.name();
    RangeRequest { key: format!("{name}/"), range_end: format!("{name}0") }
}

fn instance_key(instance: BenchInstance) -> String {
    format!("{}/{}", instance.service.name(), instance.id())
}

fn decode<T: Message + Default>(message: Bytes) -> Result<T, String> {
    T::decode(message).map_err(|_| "bad_response".to_owned())
}

/// A connection that is opened when a call needs it.
struct EtcdChannel<'a> {
    client: &'a DeployClient,
    grpc: Option<Grpc>,
}

impl EtcdChannel<'_> {
    async fn connect(&mut self) -> Result<&mut Grpc, String> {
        let client = self.client;
        let open = async {
            let grpc = Grpc::open(client.host().to_string(), client.dial(&["h2"]).await?).await?;
            grpc.wait_until_ready().await;
            Ok(grpc)
        };

        let grpc = match self.grpc.take() {
            Some(grpc) => grpc,
            None => within(ETCD_CONNECT_TIMEOUT, open).await?,
        };
        Ok(self.grpc.insert(grpc))
    }

    /// Makes a call with one request and one response.
    async fn call(&mut self, method: &str, request: impl Message) -> Result<Bytes, String> {
        let limit = self.client.session_timeout();
        let grpc = self.connect().await?;
        within(limit, async {
            let call = grpc.call(method, request.encode_to_vec(), stream::empty().boxed());
            let (response, mut rest) = call.await?;
            // Dropping the call before its trailers would reset the stream.
            rest.next().await;
            Ok(response)
        })
        .await
    }

    async fn fail_over(&mut self, activity: ClientActivity, code: &str) {
        self.grpc = None;
        self.client.fail_over(activity, code).await;
    }
}

/// Runs a provider until it is told to stop.
pub(super) async fn provide(client: DeployClient, control: ProviderControl) {
    let channel = EtcdChannel { client: &client, grpc: None };
    let mut provider = EtcdProvider { channel, control: &control, lease: None };
    control.stopping.run_until_cancelled(provider.stay_registered()).await;

    let EtcdProvider { mut channel, lease: Some(id), .. } = provider else { return };
    if control.should_drain {
        let key = RangeRequest { key: instance_key(control.instance), range_end: String::new() };
        client.measure(ClientActivity::Drain, channel.call(DELETE, key)).await;
        sleep(DRAIN_GRACE).await;
    }

    let revoke = channel.call(REVOKE, LeaseRequest { id });
    if client.measure(ClientActivity::Deregistration, revoke).await.is_none() {
        control.report_unconfirmed_stop();
    }
}

struct EtcdProvider<'a> {
    channel: EtcdChannel<'a>,
    control: &'a ProviderControl,
    /// The lease to which the provider's key is attached.
    lease: Option<i64>,
}

impl EtcdProvider<'_> {
    async fn stay_registered(&mut self) {
        loop {
            if let Some(id) = self.lease {
                let Err(code) = self.keep_alive(id).await;
                self.channel.fail_over(ClientActivity::Heartbeat, &code).await;
            } else if let Err(code) = self.register().await {
                self.channel.fail_over(ClientActivity::Registration, &code).await;
            }
        }
    }

    async fn register(&mut self) -> Result<(), String> {
        let ttl_s = self.channel.client.session_timeout().as_secs() as i64;
        let granted = self.channel.call(GRANT, LeaseGrantRequest { ttl_s, id: 0 }).await?;
        let lease = decode::<LeaseResponse>(granted)?.id;

        let instance = self.control.instance;
        let value = format!(r#"{{"Op":0,"Addr":"{}:{PORT}","Metadata":null}}"#, instance.host());
        self.channel.call(PUT, PutRequest { key: instance_key(instance), value, lease }).await?;

        self.lease = Some(lease);
        self.control.report_registration();
        Ok(())
    }

    /// Renews the lease `id` immediately and then three times per TTL, until that fails.
    async fn keep_alive(&mut self, id: i64) -> Result<Infallible, String> {
        let client = self.channel.client;
        let ttl = client.session_timeout();
        let request = LeaseRequest { id }.encode_to_vec();
        let frame = grpc_frame(&request);

        // Only one renewal is in flight at a time.
        let (sender, mut receiver) = mpsc::channel(1);
        let renewals = stream::poll_fn(move |context| receiver.poll_recv(context)).boxed();
        let grpc = self.channel.connect().await?;
        let mut sent_at = Instant::now();
        let (mut response, mut rest) =
            within(ttl, grpc.call(KEEP_ALIVE, request, renewals)).await?;

        while decode::<LeaseResponse>(response)?.ttl_s > 0 {
            self.control.report_heartbeat(sent_at);
            if timeout(ttl / 3, rest.next()).await.is_ok() {
                return Err(CONNECTION_LOST.to_owned());
            }

            sent_at = Instant::now();
            sender.send(Ok(Frame::data(frame.clone()))).await.map_err(connection_lost)?;
            let next = async { rest.next().await.ok_or_else(|| CONNECTION_LOST.to_owned()) };
            response = within(ttl * 2 / 3, next).await?;
        }

        self.lease = None;
        client.progress().record_lost_session();
        Err(EXPIRED.to_owned())
    }
}

/// Runs a consumer forever.
pub(super) async fn consume(client: DeployClient, mut lists: ConsumerLists) {
    let mut channel = EtcdChannel { client: &client, grpc: None };
    let mut revisions = vec![None; lists.all.len()];
    loop {
        let Err(code) = watch(&mut channel, &mut lists, &mut revisions).await;
        lists.report_disconnect();
        channel.fail_over(ClientActivity::Subscription, &code).await;
    }
}

/// Updates `lists` until the stream fails. `revisions` has the revision that each list reflects, or
/// `None` if it has to be read.
async fn watch(
    channel: &mut EtcdChannel<'_>,
    lists: &mut ConsumerLists,
    revisions: &mut [Option<i64>],
) -> Result<Infallible, String> {
    let mut requests = Vec::new();
    for (index, list) in lists.all.iter_mut().enumerate() {
        let revision = match revisions[index] {
            Some(revision) => revision,
            None => read_list(channel, list).await?,
        };
        revisions[index] = Some(revision);

        // An ID of 0 would ask the server to choose one.
        let watch_id = index as i64 + 1;
        let RangeRequest { key, range_end } = service_range(list.service);
        let create = WatchCreateRequest { key, range_end, start_revision: revision + 1, watch_id };
        requests.push(WatchRequest { create_request: Some(create) }.encode_to_vec());
    }

    let client = channel.client;
    let first = requests.remove(0);
    let others = stream::iter(requests).map(|request| Ok(Frame::data(grpc_frame(&request))));
    let call = channel.connect().await?.call(WATCH, first, others.chain(stream::pending()).boxed());
    let (mut message, mut rest) = within(client.session_timeout(), call).await?;

    let mut created = 0;
    loop {
        let response: WatchResponse = decode(message)?;
        if response.canceled {
            revisions.fill(None);
            client.progress().record_reset();
            return Err("canceled".to_owned());
        }

        let index = (response.watch_id as usize).wrapping_sub(1);
        for event in response.events {
            let (Some(list), Some(kv)) = (lists.all.get_mut(index), event.kv) else { continue };
            if event.is_deletion {
                list.remove(&kv.key);
            } else {
                list.insert(&kv.key);
            }
            revisions[index] = Some(kv.mod_revision);
        }

        created += usize::from(response.created);
        if created == lists.all.len() {
            lists.report();
        }
        message = rest.next().await.ok_or(CONNECTION_LOST)?;
    }
}

/// Replaces `list` with the service's current keys, and returns their revision.
async fn read_list(channel: &mut EtcdChannel<'_>, list: &mut ConsumerList) -> Result<i64, String> {
    let response: RangeResponse = decode(channel.call(RANGE, service_range(list.service)).await?)?;
    list.replace(response.kvs.iter().map(|kv| &kv.key[..]));
    Ok(response.header.unwrap_or_default().revision)
}
