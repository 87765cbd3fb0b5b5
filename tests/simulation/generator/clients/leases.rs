//! A client with etcd leases. It submits what the gRPC handlers would, without a connection.

use futures::FutureExt;
use roost::node::{Node, Request};
use roost::types::{Data, KeyRequest, KeyTxn, Op, Reply, SessionId, ZnodePath};

use super::Client;
use crate::generator::moments::Moment;

pub(super) async fn run(mut client: Client) {
    loop {
        if hold_lease(&mut client).await.is_none() {
            client.back_off().await;
        }
        client.pause().await;
    }
}

async fn submit(client: &Client, op: Op) -> Option<(u64, Reply)> {
    let request = Request::new(SessionId::NONE, vec![client.user.identity()], op);
    let work = |node: Node| async move { node.submit(request).await }.boxed();
    let response = client.handle.call(client.node, work).await?.ok()?;
    Some((response.zxid.0, response.result.ok()?))
}

/// Keeps a key under a lease for a while, and then dies. Gives up at the first failure.
async fn hold_lease(client: &mut Client) -> Option<()> {
    let ttl_ms = client.choose_timeout_ms();
    let grant = Op::Grant { lease: SessionId::NONE, timeout_ms: ttl_ms as u32, password: [0; 16] };
    let (granted, Reply::Session { session: lease, .. }) = submit(client, grant).await? else {
        panic!("a grant returns a lease");
    };

    let path = format!("/etcd/={lease}");
    let key = ZnodePath::parse(&path).ok().and_then(|path| path.key()).expect("the path is a key");
    let value = Some(Data::new(b"held"));
    let put = KeyRequest::Put { key, value, lease: Some(lease), wants_former: false };
    let (created, _) = submit(client, Op::Keys(KeyTxn::from_request(put))).await?;
    client.checkers().history.track_znode(path, created, Ok(lease));

    for _ in 0..client.one_of(&[1, 3, 10]) {
        client.handle.sleep_ms(ttl_ms / 3).await;
        let until_us = client.now_us() + ttl_ms * 1_000;
        let renew = move |node: Node| async move { node.sessions().renew(lease).await }.boxed();
        client.handle.call(client.node, renew).await?.ok().filter(|is_alive| *is_alive)?;
        client.checkers().history.record_promise(lease, granted, until_us);
    }

    client.failures = 0;
    client.log(&format!("stops renewing {lease}"));
    let mut checkers = client.checkers();
    checkers.record(Moment::DeadClient);
    checkers.sessions.record_live(lease, granted, ttl_ms, false);
    checkers.sessions.record_death(lease, client.now_us());
    Some(())
}
