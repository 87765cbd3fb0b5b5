//! Scenarios for faults that the generator has found in how a node serves a connection.

use std::net::SocketAddr;
use std::task::{Context, Poll, Waker};

use futures::FutureExt;
use roost::types::{Acl, CreateMode, Op, Perms, ZnodePath};
use roost_client::zk_client::Connection;
use roost_core::jute::{ConnectRequest, Create, ReadOp, Request, WriteOp};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::ops::{create_op, submit_ok};
use crate::sockets::{Listeners, Protocol, Socket};
use crate::world::{Setup, World};

fn start() -> World {
    let mut world = World::start(1, Setup { has_sockets: true, ..Setup::default() });
    world.until("all nodes are ready", |world| world.ids().iter().all(|id| world.is_ready(*id)));
    world
}

fn connect(world: &World, node: u64, protocol: Protocol) -> Socket {
    let mut listeners = Listeners::default();
    let socket = listeners.connect(node, protocol, SocketAddr::from(([10, 0, 0, 1], 1)), None);
    listeners.accept(world);
    socket
}

/// Steps the world until a client's `work` is done. Panics after five seconds.
fn finish<T>(world: &mut World, what: &str, work: impl Future<Output = T>) -> T {
    let mut work = std::pin::pin!(work);
    for _ in 0..5_000 {
        if let Poll::Ready(output) = work.poll_unpin(&mut Context::from_waker(Waker::noop())) {
            return output;
        }
        world.step();
    }
    panic!("timed out waiting until {what}");
}

#[test]
fn a_node_that_gives_up_a_lock_holder_sends_it_no_last_reply() {
    const EPHEMERAL: i32 = 1;

    let mut world = start();
    let follower = if world.leader() == Some(2) { 3 } else { 2 };
    let socket = Box::new(connect(&world, follower, Protocol::ZooKeeper));
    let mut holder = finish(&mut world, "the client holds its lock", async {
        let mut holder = Connection::open(socket, &ConnectRequest::new(6_000)).await.unwrap();
        let lock = Request::Write(WriteOp::Create(Create::open("/lock", b"", EPHEMERAL)));
        holder.ask(&lock).await.unwrap().1.unwrap();
        holder
    });

    // A third of the timeout passes without a heartbeat that the leader could confirm.
    for other in world.ids() {
        world.links.set_cut(follower, other, true);
    }
    world.pass(2_000);

    let read = Request::Read(ReadOp::data("/lock"));
    let reply = finish(&mut world, "the node closes the connection", holder.ask(&read));
    assert!(reply.is_err(), "{reply:?}");
}

#[test]
fn a_service_stream_reports_an_error_while_an_unreadable_list_has_instances() {
    const LIST: &str = "/microservices/web";
    const INSTANCE: &str = "/microservices/web/a";

    let path = |text| ZnodePath::parse(text).unwrap();
    let folders = ["/services", "/services/web", "/services/web/providers", "/microservices", LIST];
    let mut ops = Vec::from(folders.map(|folder| create_op(folder, b"", CreateMode::Persistent)));
    let acl = vec![Acl::everyone(Perms(Perms::CREATE.0 | Perms::DELETE.0))];
    ops.push(Op::SetAcl { path: path(LIST), acl, aversion: None });

    let mut world = start();
    for op in ops {
        world.run_on(1, |node| submit_ok(node, op));
    }

    let mut socket = connect(&world, 1, Protocol::Http);
    let body = r#"{"services":[{"name":"web"}]}"#;
    let head = format!("POST /v1/watch HTTP/1.1\r\nHost: roost\r\nContent-Length: {}", body.len());
    let request = format!("{head}\r\n\r\n{body}");
    finish(&mut world, "the request is sent", socket.write_all(request.as_bytes())).unwrap();

    let mut expect = |world: &mut World, event: &str| {
        finish(world, &format!("the stream has an {event}"), async {
            let mut text = Vec::new();
            while !text.ends_with(event.as_bytes()) {
                text.push(socket.read_u8().await.unwrap());
            }
        });
    };
    expect(&mut world, "event: snapshot");

    let data = br#"{"id":"a","name":"web","endpoints":["http://10.0.0.2:80"]}"#;
    world.run_on(1, |node| submit_ok(node, create_op(INSTANCE, data, CreateMode::Persistent)));
    expect(&mut world, "event: error");

    world.run_on(1, |node| submit_ok(node, Op::Delete { path: path(INSTANCE), version: None }));
    expect(&mut world, "event: snapshot");
}
