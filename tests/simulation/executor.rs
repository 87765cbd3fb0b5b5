//! Runs clients that are written as `async` functions.
//!
//! A client must outlive the nodes that it talks to, so it cannot be a task of a node's runtime.
//! The executor polls every client once per step of the world, in a fixed order.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use axum::Router;
use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::{BoxFuture, LocalBoxFuture};
use roost::http::{HttpServer, router};
use roost::node::Node;
use roost::types::NodeId;
use tokio_util::sync::CancellationToken;

use crate::sockets::{Listeners, Protocol, Socket};
use crate::world::World;

/// How long a client waits for a response, in µs.
const REQUEST_TIMEOUT_US: u64 = 700_000;

/// Work that a client wants to run on a node.
enum Call {
    Direct(Box<dyn FnOnce(Node) -> BoxFuture<'static, ()>>),
    Http(Box<dyn FnOnce(Router) -> BoxFuture<'static, ()>>),
}

/// What clients know about the world, and the calls that they have made since the last step.
struct Shared {
    now_us: u64,
    nodes: Vec<NodeId>,
    steady_leader: Option<(NodeId, u64)>,
    calls: Vec<(NodeId, Call)>,
    listeners: Listeners,
}

pub(crate) struct Executor {
    handle: Handle,
    clients: Vec<LocalBoxFuture<'static, ()>>,
    /// Background clients, which never finish.
    background: Vec<LocalBoxFuture<'static, ()>>,
    /// Each node's HTTP router, with the start count of the incarnation that it belongs to.
    routers: BTreeMap<NodeId, (u64, Router)>,
}

impl Executor {
    pub(crate) fn new(world: &World) -> Executor {
        let shared = Shared {
            now_us: world.now_us,
            nodes: world.ids(),
            steady_leader: None,
            calls: Vec::new(),
            listeners: Listeners::default(),
        };
        Executor {
            handle: Handle(Rc::new(RefCell::new(shared))),
            clients: Vec::new(),
            background: Vec::new(),
            routers: BTreeMap::new(),
        }
    }

    pub(crate) fn handle(&self) -> Handle {
        self.handle.clone()
    }

    pub(crate) fn spawn(&mut self, client: impl Future<Output = ()> + 'static) {
        self.clients.push(client.boxed_local());
    }

    pub(crate) fn spawn_background(&mut self, client: impl Future<Output = ()> + 'static) {
        self.background.push(client.boxed_local());
    }

    /// Returns whether all clients have finished, except those in the background.
    pub(crate) fn is_idle(&self) -> bool {
        self.clients.is_empty()
    }

    /// Kills the clients, except those in the background.
    pub(crate) fn stop_clients(&mut self) {
        self.clients.clear();
    }

    pub(crate) fn stop_background(&mut self) {
        self.background.clear();
    }

    /// Polls the clients, and hands their calls to the nodes.
    pub(crate) fn step(&mut self, world: &World) {
        self.handle.0.borrow_mut().now_us = world.now_us;
        self.handle.0.borrow_mut().nodes = world.ids();
        self.handle.0.borrow_mut().steady_leader = find_steady_leader(world);

        let mut context = Context::from_waker(Waker::noop());
        self.clients.retain_mut(|client| client.poll_unpin(&mut context).is_pending());
        self.background.retain_mut(|client| client.poll_unpin(&mut context).is_pending());

        self.handle.0.borrow_mut().listeners.accept(world);
        self.routers.retain(|id, (start, _)| world.is_up(*id) && world.starts(*id) == *start);
        let calls = std::mem::take(&mut self.handle.0.borrow_mut().calls);
        for (id, call) in calls.into_iter().filter(|(id, _)| world.ids().contains(id)) {
            // Dropping the call tells its client that the node is down.
            let Some(node) = world.node(id) else { continue };
            match call {
                Call::Direct(work) => drop(world.spawn_on(id, work)),
                Call::Http(work) => {
                    let entry = self.routers.entry(id);
                    let (_, router) = entry.or_insert_with(|| (world.starts(id), serve(node)));
                    drop(world.spawn_on(id, |_| work(router.clone())));
                }
            }
        }
    }
}

fn serve(node: Node) -> Router {
    router(HttpServer::new(node, Arc::default(), CancellationToken::new()))
}

fn find_steady_leader(world: &World) -> Option<(NodeId, u64)> {
    if world.ids().into_iter().any(|id| world.is_paused(id)) {
        return None;
    }
    let leader = world.leader()?;
    Some((leader, world.node(leader)?.leadership().term))
}

/// A client's access to the world.
#[derive(Clone)]
pub(crate) struct Handle(Rc<RefCell<Shared>>);

impl Handle {
    pub(crate) fn now_us(&self) -> u64 {
        self.0.borrow().now_us
    }

    pub(crate) fn nodes(&self) -> Vec<NodeId> {
        self.0.borrow().nodes.clone()
    }

    /// Returns the leader and its term, unless a node is paused. A paused node receives no
    /// heartbeats, so that time does not count against sessions.
    pub(crate) fn steady_leader(&self) -> Option<(NodeId, u64)> {
        self.0.borrow().steady_leader
    }

    pub(crate) async fn sleep_ms(&self, ms: u64) {
        let until_us = self.now_us() + ms * 1_000;
        poll_fn(|_| if self.now_us() < until_us { Poll::Pending } else { Poll::Ready(()) }).await;
    }

    /// Runs `work` for up to `ms`, and then cancels it.
    pub(crate) async fn timeout<T>(&self, ms: u64, work: impl Future<Output = T>) -> Option<T> {
        let until_us = self.now_us() + ms * 1_000;
        let mut work = pin!(work);
        poll_fn(|context| match work.as_mut().poll(context) {
            Poll::Pending if self.now_us() >= until_us => Poll::Ready(None),
            poll => poll.map(Some),
        })
        .await
    }

    /// Connects to a node. If it is down, the connection is closed at once.
    pub(crate) fn connect(
        &self,
        id: NodeId,
        protocol: Protocol,
        from: SocketAddr,
        buffer_bytes: Option<usize>,
    ) -> Socket {
        self.0.borrow_mut().listeners.connect(id, protocol, from, buffer_bytes)
    }

    /// Runs `work` on a node. Returns `None` if the node is down, crashes or takes too long.
    pub(crate) async fn call<T: Send + 'static>(
        &self,
        id: NodeId,
        work: impl FnOnce(Node) -> BoxFuture<'static, T> + 'static,
    ) -> Option<T> {
        let (sender, receiver) = oneshot::channel();
        let work = move |node| work(node).map(|output| drop(sender.send(output))).boxed();
        self.send(id, Call::Direct(Box::new(work)), receiver).await
    }

    /// Like [`Handle::call`], but passes the node's HTTP router to `work`.
    pub(crate) async fn call_http<T: Send + 'static>(
        &self,
        id: NodeId,
        work: impl FnOnce(Router) -> BoxFuture<'static, T> + 'static,
    ) -> Option<T> {
        let (sender, receiver) = oneshot::channel();
        let work = move |router| work(router).map(|output| drop(sender.send(output))).boxed();
        self.send(id, Call::Http(Box::new(work)), receiver).await
    }

    async fn send<T>(
        &self,
        id: NodeId,
        call: Call,
        mut receiver: oneshot::Receiver<T>,
    ) -> Option<T> {
        self.0.borrow_mut().calls.push((id, call));

        let until_us = self.now_us() + REQUEST_TIMEOUT_US;
        poll_fn(|_| match receiver.try_recv() {
            Ok(None) if self.now_us() < until_us => Poll::Pending,
            Ok(output) => Poll::Ready(output),
            Err(oneshot::Canceled) => Poll::Ready(None),
        })
        .await
    }
}
