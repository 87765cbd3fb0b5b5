//! The listeners: a UDP socket, and TCP connections for responses that do not fit in a datagram.

use std::collections::HashSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures::FutureExt;
use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use roost_cluster::fair_limit::ClientNetwork;
use roost_cluster::node::RequestMeter;
use roost_core::identity::{address_identity, guest};
use roost_core::sites::SiteScope;
use roost_core::tree::Tree;
use roost_core::types::AclId;
use roost_net::panics::for_one_client;
use roost_net::process::ConnectionClass;

use super::DnsServer;
use super::answer::{
    Lookup, Transport, Zone, empty_response, encode, format_error_response, is_query, mark_as_stale,
};
use super::datagram::DnsSocket;
use super::directory;
use super::limits::{DNS_FOLLOWED_NAMES_MAX, DNS_IDLE_MS_MAX, DNS_QUERY_BYTES_MAX};
use super::members::MemberDirectory;
use crate::services::ServiceError;

/// The delay after a socket error, for example when no file descriptors are left.
const ERROR_BACKOFF: Duration = Duration::from_millis(50);

/// Serves DNS on `udp` and `tcp` until `shutdown` is cancelled, which also closes open connections.
pub async fn serve(
    udp: UdpSocket,
    tcp: TcpListener,
    server: Arc<DnsServer>,
    shutdown: CancellationToken,
) {
    if let Ok(address) = tcp.local_addr() {
        tracing::info!(%address, domain = %server.zone.domain, "serving DNS");
    }
    let serving = async {
        let refreshing = server.members.refresh(&server.node);
        tokio::join!(serve_udp(&server, udp), serve_tcp(&server, tcp, &shutdown), refreshing)
    };
    shutdown.run_until_cancelled(serving).await;
}

async fn serve_udp(server: &DnsServer, socket: UdpSocket) {
    let socket = match DnsSocket::new(socket) {
        Ok(socket) => socket,
        Err(error) => {
            tracing::error!(%error, "cannot serve DNS over UDP");
            return;
        }
    };

    let mut query = vec![0; usize::from(DNS_QUERY_BYTES_MAX)];
    loop {
        let (length, sender) = match socket.receive(&mut query).await {
            Ok(received) => received,
            Err(error) => {
                tracing::debug!(%error, "cannot receive DNS queries");
                tokio::time::sleep(ERROR_BACKOFF).await;
                continue;
            }
        };

        let client = sender.address.ip();
        if let Some(response) = server.handle_query(&query[..length], client, Transport::Udp).await
            && let Err(error) = socket.send(&response, sender).await
        {
            tracing::debug!(%error, %client, "cannot send a DNS response");
        }
    }
}

async fn serve_tcp(server: &Arc<DnsServer>, listener: TcpListener, shutdown: &CancellationToken) {
    let connections = TaskTracker::new();
    let mut acceptor = server.node.sessions().acceptor(listener);
    loop {
        let (stream, peer) = acceptor.next("DNS").await;

        // Over the limit, drop the connection. The client will try another server.
        let Some(permit) = server.connections.take(ClientNetwork::from_ip(peer.ip()), 1) else {
            continue;
        };

        // Do not let DNS clients use the file descriptors that are reserved for operators.
        let Some((ConnectionClass::Client, descriptor)) =
            server.node.sessions().admit(peer.ip(), &stream)
        else {
            continue;
        };

        let server = server.clone();
        let shutdown = shutdown.clone();
        connections.spawn(async move {
            let result =
                shutdown.run_until_cancelled(serve_connection(&server, stream, peer)).await;
            if let Some(Err(error)) = result {
                tracing::debug!(%error, %peer, "DNS connection closed");
            }

            // Move both permits into the task, so that they are held until the connection closes.
            drop((permit, descriptor));
        });
    }
}

/// Serves queries on one TCP connection. Each message is prefixed with its length (RFC 1035,
/// section 4.2.2).
async fn serve_connection(
    server: &DnsServer,
    mut stream: TcpStream,
    peer: SocketAddr,
) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let idle_timeout = Duration::from_millis(DNS_IDLE_MS_MAX);

    loop {
        let read_query = async {
            let mut query = vec![0; usize::from(stream.read_u16().await?)];
            stream.read_exact(&mut query).await?;
            io::Result::Ok(query)
        };
        let query = tokio::time::timeout(idle_timeout, read_query).await??;

        let Some(response) = server.handle_query(&query, peer.ip(), Transport::Tcp).await else {
            return Ok(());
        };
        let length = u16::try_from(response.len()).map_err(io::Error::other)?;
        let message = [&length.to_be_bytes()[..], &response].concat();
        tokio::time::timeout(idle_timeout, stream.write_all(&message)).await??;
    }
}

impl DnsServer {
    /// Returns the encoded response to `query`, or `None` if none should be sent. A panic is
    /// contained and also yields `None`.
    async fn handle_query(
        &self,
        query: &[u8],
        client: IpAddr,
        transport: Transport,
    ) -> Option<Vec<u8>> {
        let future = pin!(for_one_client(self.handle_query_inner(query, client, transport)));
        let (network, describe) = (ClientNetwork::from_ip(client), || "DNS query".to_owned());
        let mut meter = RequestMeter::new(&self.node, network, Arc::default(), describe);
        let response = AssertUnwindSafe(meter.run(future)).catch_unwind().await.ok().flatten();

        meter.add_bytes((query.len() + response.as_ref().map_or(0, Vec::len)) as u64);
        response
    }

    async fn handle_query_inner(
        &self,
        query: &[u8],
        client: IpAddr,
        transport: Transport,
    ) -> Option<Vec<u8>> {
        self.metrics.queries.fetch_add(1, Relaxed);
        let request = match Message::from_vec(query) {
            Ok(request) => request,
            Err(_) => return format_error_response(query),
        };
        if !is_query(&request) {
            return None;
        }

        let response = if !self.networks.iter().any(|network| network.contains(client)) {
            self.report_refused(client);
            empty_response(&request, ResponseCode::Refused)
        } else if self.node.access().is_address_blocked(client) {
            empty_response(&request, ResponseCode::Refused)
        } else if let Some((tree, is_stale)) = self.servable_state() {
            // The client may look up any service that the subscription rules allow for its address.
            let authority = [address_identity(client), guest()];

            match self.resolve(&tree, &authority, &request).await {
                Ok(mut response) => {
                    self.follow_names(&tree, &authority, &mut response).await;
                    if is_stale {
                        mark_as_stale(&mut response);
                    }
                    response
                }
                Err(_) => self.server_failure(&request),
            }
        } else {
            self.server_failure(&request)
        };

        let (bytes, is_truncated) = encode(&request, &response, transport)?;
        self.metrics.truncated.fetch_add(u64::from(is_truncated), Relaxed);
        Some(bytes)
    }

    /// Builds the response to `request` from `tree`. Fails if the node has no memory to load the
    /// service.
    async fn resolve(
        &self,
        tree: &Tree,
        authority: &[AclId],
        request: &Message,
    ) -> Result<Message, ServiceError> {
        // The name of a site selects the namespace with the copies of its services.
        let site = self.zone.named_datacenter(request).and_then(|datacenter| {
            let scope = self.datacenters.resolve(tree, &datacenter).ok()?;
            Some((Zone { datacenter, ..self.zone.clone() }, scope))
        });
        let (zone, scope) = match &site {
            Some((zone, scope)) => (zone, scope),
            None => (&self.zone, &SiteScope::default()),
        };

        let candidates = zone.service_candidates(request);
        let is_for_members =
            scope.namespace.is_empty() && candidates.iter().any(MemberDirectory::serves);
        let mut lookup =
            directory::find(&self.catalogue, tree, authority, scope, candidates).await?;

        // A registered service with the same name takes precedence.
        let is_found = matches!(&lookup, Lookup::Service(targets) if !targets.is_empty());
        if is_for_members && !is_found {
            lookup = self.members.lookup(&self.node);
        }
        Ok(zone.respond(request, tree.zxid(), lookup))
    }

    /// Adds the addresses of the host names in `response` that are in this server's own zone. A
    /// stub resolver does not follow a CNAME, and expects the server to have done so.
    async fn follow_names(&self, tree: &Tree, authority: &[AclId], response: &mut Message) {
        let Some(query) = response.queries.first() else { return };
        let (kind, is_additional) = match query.query_type() {
            RecordType::SRV => (RecordType::ANY, true),
            kind @ (RecordType::A | RecordType::AAAA | RecordType::ANY) => (kind, false),
            _ => return,
        };

        // Most responses have only addresses.
        if !response.answers.iter().any(|record| self.zone.local_target(record).is_some()) {
            return;
        }

        // These names have their records already. Aliases can also form a loop.
        let mut known: HashSet<&Name> = response.additionals.iter().map(|it| &it.name).collect();
        known.insert(query.name());
        let targets = response.answers.iter().filter_map(|record| self.zone.local_target(record));
        let mut names: Vec<Name> = targets.filter(|name| known.insert(name)).cloned().collect();
        let queried = query.name().clone();

        for index in 0..DNS_FOLLOWED_NAMES_MAX {
            let Some(name) = names.get(index) else { break };
            let mut request = Message::query();
            request.add_query(Query::query(name.clone(), kind));
            let Ok(found) = self.resolve(tree, authority, &request).await else { break };

            for alias in found.answers.iter().filter_map(|record| self.zone.local_target(record)) {
                if *alias != queried && !names.contains(alias) {
                    names.push(alias.clone());
                }
            }
            if is_additional {
                response.add_additionals(found.answers);
            } else {
                response.add_answers(found.answers);
            }
        }
    }

    /// Returns the response that makes a resolver ask another server.
    fn server_failure(&self, request: &Message) -> Message {
        self.metrics.failed.fetch_add(1, Relaxed);
        empty_response(request, ResponseCode::ServFail)
    }

    /// Returns the local state and whether it is stale, or `None` if the client should ask another
    /// server.
    ///
    /// One task serves all UDP queries, so it cannot confirm each of them with the leader.
    fn servable_state(&self) -> Option<(Arc<Tree>, bool)> {
        let watching = self.node.watching();
        let is_stale = watching.is_stale();
        let tree = self.node.read_stale().ok()?.tree;
        if !tree.mode().is_strict() || !is_stale {
            return Some((tree, is_stale));
        }

        // Many resolvers give up after one SERVFAIL, so this cannot refuse first as other protocols
        // do. A node that has not caught up since it started may have been down for days.
        (self.serves_stale && watching.state_age_ms().is_some()).then_some((tree, true))
    }

    /// Counts a query from outside the allowed networks, and logs it at a limited rate.
    fn report_refused(&self, client: IpAddr) {
        self.metrics.refused.fetch_add(1, Relaxed);
        if let Some(queries) = self.refused_log.record(self.node.now_micros() / 1_000) {
            // Record the refusal for `roost doctor`.
            let reason = "it sends DNS queries, but its network is not in dns.networks";
            self.node.access().record_login_rejection(&client.to_canonical().to_string(), reason);
            tracing::warn!(
                %client,
                queries,
                "rejecting DNS queries from a host outside dns.networks: add its network to \
                     that setting to allow them"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use roost_cluster::node::{Node, testing};
    use roost_core::registry::CheckedService;
    use roost_core::types::SessionId;

    use super::*;
    use crate::dns::Section;
    use crate::http_server::testing::cost::{CostMeter, check_cost_with};

    #[tokio::test]
    async fn host_names_in_the_own_zone_are_resolved() {
        let (mut tree, session) = testing::with_session();
        for (service, host) in [
            ("db", "10.0.0.5"),
            ("alias", "db.service.consul"),
            ("chain", "Alias.service.dc1.consul"),
            ("own", "own.service.consul"),
            ("ping", "pong.service.consul"),
            ("pong", "ping.service.consul"),
        ] {
            let (id, node) = ("a".to_owned(), "10.0.0.7".to_owned());
            let mut data = json!({"host": host, "port": 80, "metadata": {}});
            CheckedService { id, node, ..CheckedService::default() }.replace_in(&mut data, "up");
            let path = format!("/services/{service}/providers/a@10.0.0.7");
            testing::put(&mut tree, session, &path, &data.to_string());
        }

        let node = Node::with_tree(tree).await;
        let server = DnsServer::new(node.clone(), Section::default(), "dc1".to_owned());
        for (service, kind, expected) in [
            ("alias", RecordType::A, "db.service.consul. 10.0.0.5"),
            ("alias", RecordType::AAAA, "db.service.consul."),
            ("alias", RecordType::CNAME, "db.service.consul."),
            ("alias", RecordType::SRV, "1 65535 80 db.service.consul. 10.0.0.5"),
            ("chain", RecordType::A, "alias.service.dc1.consul. db.service.consul. 10.0.0.5"),
            ("own", RecordType::A, "10.0.0.7"),
            ("ping", RecordType::A, "pong.service.consul. ping.service.consul."),
        ] {
            let mut request = Message::query();
            let name = Name::from_ascii(format!("{service}.service.consul.")).unwrap();
            request.add_query(Query::query(name, kind));

            let query = request.to_vec().unwrap();
            let response = server.handle_query(&query, [10, 0, 0, 7].into(), Transport::Udp).await;
            let response = Message::from_vec(&response.unwrap()).unwrap();
            let records = response.answers.iter().chain(&response.additionals);
            let data: Vec<String> = records.map(|record| record.data.to_string()).collect();
            assert_eq!(data.join(" "), expected, "{service} {kind}");
        }
        node.stop().await;
    }

    #[tokio::test]
    async fn a_service_without_instances_does_not_hide_another_spelling() {
        let (mut tree, session) = testing::with_session();
        let data = json!({"host": "10.0.0.5", "port": 80}).to_string();
        testing::put(&mut tree, session, "/services/Orders/providers/a", &data);
        for folder in ["/services/orders/providers", "/services/idle/providers"] {
            testing::put(&mut tree, SessionId::NONE, folder, "");
        }

        let node = Node::with_tree(tree).await;
        let server = DnsServer::new(node.clone(), Section::default(), "dc1".to_owned());
        for (service, records) in [("orders", 1), ("ORDERS", 1), ("idle", 0)] {
            let mut request = Message::query();
            let name = Name::from_ascii(format!("{service}.service.consul.")).unwrap();
            request.add_query(Query::query(name, RecordType::A));

            let query = request.to_vec().unwrap();
            let response = server.handle_query(&query, [10, 0, 0, 7].into(), Transport::Udp).await;
            let response = Message::from_vec(&response.unwrap()).unwrap();
            assert_eq!(response.answers.len(), records, "{service}");
        }
        node.stop().await;
    }

    #[test]
    fn no_query_costs_more_in_a_larger_state() {
        let start =
            |node: &Node| DnsServer::new(node.clone(), Section::default(), "dc1".to_owned());
        let run = async |server: &Arc<DnsServer>, client: &str, meter: &mut CostMeter| {
            // Each client asks for another service, so that no cache hides the cost.
            let service = format!("other-{}", client.bytes().map(usize::from).sum::<usize>() % 30);
            for (name, kind, code) in [
                (format!("{service}.service"), RecordType::A, ResponseCode::NoError),
                (
                    format!("{}.service", service.to_uppercase()),
                    RecordType::SRV,
                    ResponseCode::NoError,
                ),
                (format!("_{service}._tcp.service.dc1"), RecordType::SRV, ResponseCode::NoError),
                (format!("no-such-tag.{service}.service"), RecordType::A, ResponseCode::NXDomain),
                (format!("{client}.service"), RecordType::AAAA, ResponseCode::NXDomain),
                ("0a010001.addr.dc1".to_owned(), RecordType::A, ResponseCode::NoError),
            ] {
                let mut request = Message::query();
                let full_name = Name::from_ascii(format!("{name}.consul.")).unwrap();
                request.add_query(Query::query(full_name, kind));

                let send = async {
                    let query = request.to_vec().unwrap();
                    let response =
                        server.handle_query(&query, [10, 0, 0, 7].into(), Transport::Udp);
                    let response = response.await.unwrap();
                    let decoded = Message::from_vec(&response).unwrap();
                    assert_eq!(decoded.metadata.response_code, code, "{name}");
                    response.len()
                };
                meter.measure(name.clone(), send).await;
            }
        };
        check_cost_with(start, run, &[]);
    }
}
