//! The handshake: four frames in which both nodes identify and authenticate each other before
//! anything else is sent.
//!
//! ```text
//! hello      caller → acceptor   magic, version, cluster, from, to, purpose, nonce
//! challenge  caller ← acceptor   nonce, or a rejection (wrong version)
//! proof      caller → acceptor   HMAC(secret, "caller" hello challenge)
//! welcome    caller ← acceptor   cluster, node, HMAC(secret, "acceptor" hello challenge cluster node);
//!                                or a rejection
//! ```
//!
//! The caller authenticates first, so an unauthenticated client never receives anything derived
//! from the secret. During a secret rotation the acceptor knows two secrets, and responds with the
//! one that the caller used. Each proof covers both nonces, all earlier frames and the sender's
//! role, so it cannot be replayed, altered or reflected. In every protocol version, a hello starts
//! with the magic bytes and the version, and a rejection is a zero byte followed by a message.
//!
//! Since version 0.4.0, each nonce also carries the *start* (incarnation) of its node, which lets
//! peers tell apart two processes with the same node id. Earlier versions send 32 random bytes and
//! treat the nonces that they receive as opaque.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hmac::Mac;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::io::{ReadHalf, WriteHalf};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use roost_core::codec;
use roost_core::limits::{PEER_FRAME_BYTES_MAX, PEER_HANDSHAKE_BYTES_MAX, PEER_HANDSHAKE_MS_MAX};
use roost_core::types::NodeId;
use roost_net::tls::Duplex;

use super::frame::FrameReader;
use super::message::{CallKind, PeerError, sanitize_reason};
use super::outbox::FrameWriter;
use super::routing::RELAYED_FROM;
use super::secret::Secret;

/// The version of the peer protocol. Nodes with different versions reject each other.
pub const PROTOCOL_VERSION: u16 = 1;

pub(super) const MAGIC: [u8; 8] = *b"ROOST\0PR";
const NONCE_BYTES: usize = 32;
const PROOF_BYTES: usize = 32;
/// The prefix of a nonce that carries a start. It is followed by the start and then by random
/// bytes.
const START_PREFIX: [u8; 8] = *b"ROOST\0ST";
const RESPONSE_REJECTED: u8 = 0;
const RESPONSE_ACCEPTED: u8 = 1;
const PURPOSE_CALLS: u8 = 0;

/// The identity that this node presents in handshakes. Clones share the cluster id.
#[derive(Clone, Debug)]
pub struct NodeIdentity {
    node: NodeId,
    cluster: Arc<Mutex<u128>>,
    secret: Secret,
    start: Option<u64>,
}

impl NodeIdentity {
    /// Creates an identity. Pass 0 for `node` or `cluster` if the node has no id or no cluster yet.
    pub fn new(node: NodeId, cluster: u128, secret: Secret) -> NodeIdentity {
        NodeIdentity { node, cluster: Arc::new(Mutex::new(cluster)), secret, start: None }
    }

    /// Sets the start (incarnation) that this node reports.
    pub fn with_start(self, start: u64) -> NodeIdentity {
        NodeIdentity { start: Some(start), ..self }
    }

    /// Returns the identity of the same process, without a node id or a cluster.
    pub(crate) fn without_ids(&self) -> NodeIdentity {
        NodeIdentity { node: 0, cluster: Arc::default(), ..self.clone() }
    }

    /// Returns this node's id.
    pub fn node(&self) -> NodeId {
        self.node
    }

    /// Returns this node's cluster id, or 0 if it has none.
    pub fn cluster(&self) -> u128 {
        *self.cluster.lock()
    }

    /// Returns the cluster secret.
    pub fn secret(&self) -> &Secret {
        &self.secret
    }

    /// Sets the cluster id for all future handshakes.
    pub fn set_cluster(&self, cluster: u128) {
        *self.cluster.lock() = cluster;
    }

    fn nonce(&self) -> [u8; NONCE_BYTES] {
        let mut nonce: [u8; NONCE_BYTES] = rand::random();
        if let Some(start) = self.start {
            nonce[..8].copy_from_slice(&START_PREFIX);
            nonce[8..16].copy_from_slice(&start.to_le_bytes());
        }
        nonce
    }
}

/// Extracts the start from a nonce. Returns `None` for nodes older than 0.4.0.
fn parse_start(nonce: &[u8]) -> Option<u64> {
    let start = nonce.strip_prefix(&START_PREFIX)?.first_chunk()?;
    Some(u64::from_le_bytes(*start))
}

/// An authenticated caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The caller's cluster id, or 0 if it has none.
    pub cluster: u128,
    /// The caller's node id, or 0 if it has none.
    pub from: NodeId,
    /// The caller's start (incarnation). `None` for versions before 0.4.0.
    pub start: Option<u64>,
    /// The kind of stream that the connection carries, or `None` if it carries calls.
    pub stream: Option<CallKind>,
    /// The caller's address, for log messages. Empty until the caller is admitted. If the
    /// connection is relayed, the address is unknown, and this names the last relay instead.
    pub remote: String,
}

impl Hello {
    /// Returns the caller's address without the ephemeral port.
    pub fn host(&self) -> String {
        let address = self.remote.parse().map(|remote: SocketAddr| remote.ip().to_string());
        address.unwrap_or_else(|_| self.remote.clone())
    }

    /// Returns whether the connection came through a tunnel.
    pub(crate) fn is_relayed(&self) -> bool {
        self.remote.starts_with(RELAYED_FROM)
    }
}

/// A connection that has completed its handshake.
pub(super) struct Established {
    pub(super) reader: FrameReader<ReadHalf<Box<dyn Duplex>>>,
    pub(super) writer: FrameWriter<WriteHalf<Box<dyn Duplex>>>,
    /// The start that the acceptor reported. Always `None` on the acceptor's side.
    pub(super) start: Option<u64>,
    /// Cancelled when the connection should be closed, because its route has been given up.
    pub(super) abandoned: CancellationToken,
}

#[derive(Serialize, Deserialize)]
pub(super) struct HelloFrame {
    pub(super) cluster: u128,
    pub(super) from: NodeId,
    pub(super) to: NodeId,
    pub(super) purpose: u8,
    pub(super) nonce: [u8; NONCE_BYTES],
}

#[derive(Serialize, Deserialize)]
struct WelcomeFrame {
    cluster: u128,
    node: NodeId,
    proof: [u8; PROOF_BYTES],
}

/// Performs the caller's side of the handshake. `to` is the expected node id, or 0 for any node.
/// `stream` is `None` for a connection that carries calls.
pub(super) async fn initiate_handshake(
    io: Box<dyn Duplex>,
    identity: &NodeIdentity,
    to: NodeId,
    stream: Option<CallKind>,
) -> Result<Established, PeerError> {
    with_handshake_timeout(async {
        let mut opened = Established::new(io);
        let cluster = identity.cluster();
        let from = identity.node;
        let purpose = stream.map_or(PURPOSE_CALLS, CallKind::number);
        let hello = HelloFrame { cluster, from, to, purpose, nonce: identity.nonce() };
        let hello = hello_body(PROTOCOL_VERSION, &hello);
        opened.writer.write_body(&hello).await?;

        // Prove that this node knows the secret.
        let challenge = opened.read_response().await?;
        let proof =
            identity.secret.own().mac(&[b"caller", &hello, &challenge]).finalize().into_bytes();
        opened.writer.write_body(&proof).await?;

        // Verify the acceptor's proof before trusting its cluster and node ids.
        let welcome = opened.read_response().await?;
        let welcome: WelcomeFrame =
            codec::decode(&welcome, PEER_HANDSHAKE_BYTES_MAX).map_err(malformed)?;
        let welcome_fields = encode_welcome_fields(welcome.cluster, welcome.node);
        let expected =
            identity.secret.own().mac(&[b"acceptor", &hello, &challenge, &welcome_fields]);
        if expected.verify_slice(&welcome.proof).is_err() {
            return reject("the remote node does not know the cluster's secret");
        }

        if to != 0 && welcome.node != to {
            return reject(format!("reached node {} instead of node {to}", welcome.node));
        }
        if cluster != 0 && welcome.cluster != 0 && welcome.cluster != cluster {
            return reject(format!("node {} belongs to another cluster", welcome.node));
        }

        opened.start = parse_start(&challenge);
        opened.reader.set_limit(PEER_FRAME_BYTES_MAX);
        Ok(opened)
    })
    .await
}

/// Performs the acceptor's side of the handshake and returns the authenticated caller. `admit` runs
/// after all other checks have passed.
pub(super) async fn accept_handshake(
    io: Box<dyn Duplex>,
    identity: &NodeIdentity,
    admit: impl Fn(&Hello) -> Result<(), String>,
) -> Result<(Hello, Established), PeerError> {
    with_handshake_timeout(async {
        let mut opened = Established::new(io);
        match opened.authenticate(identity, admit).await {
            Ok(hello) => {
                opened.reader.set_limit(PEER_FRAME_BYTES_MAX);
                Ok((hello, opened))
            }
            Err(PeerError::Refused(reason)) => {
                let reason = sanitize_reason(&reason);
                opened
                    .writer
                    .write_body(&[&[RESPONSE_REJECTED], reason.as_bytes()].concat())
                    .await?;
                opened.writer.shutdown().await?;
                Err(PeerError::Refused(reason))
            }
            Err(err) => Err(err),
        }
    })
    .await
}

async fn with_handshake_timeout<T>(
    handshake: impl Future<Output = Result<T, PeerError>>,
) -> Result<T, PeerError> {
    let limit = Duration::from_millis(PEER_HANDSHAKE_MS_MAX);
    timeout(limit, handshake)
        .await
        .unwrap_or_else(|_| Err(PeerError::Unreachable("the handshake timed out".to_owned())))
}

fn reject<T>(reason: impl Into<String>) -> Result<T, PeerError> {
    Err(PeerError::Refused(reason.into()))
}

/// Returns whether a handshake failed because the caller wanted another node.
pub(super) fn is_misdirected(error: &PeerError) -> bool {
    matches!(error, PeerError::Refused(reason) if reason.starts_with("this is node "))
}

fn malformed<E>(_: E) -> PeerError {
    PeerError::Unreachable("the remote side does not speak the roost peer protocol".to_owned())
}

pub(super) fn hello_body(version: u16, hello: &HelloFrame) -> Vec<u8> {
    [&MAGIC[..], &version.to_le_bytes(), &codec::encode(hello)].concat()
}

/// Encodes the fields of the welcome frame that the acceptor's proof covers.
fn encode_welcome_fields(cluster: u128, node: NodeId) -> [u8; 24] {
    let mut fields = [0; 24];
    fields[..16].copy_from_slice(&cluster.to_le_bytes());
    fields[16..].copy_from_slice(&node.to_le_bytes());
    fields
}

impl Established {
    fn new(io: Box<dyn Duplex>) -> Established {
        let (reader, writer) = tokio::io::split(io);
        let reader = FrameReader::new(reader, PEER_HANDSHAKE_BYTES_MAX);
        let abandoned = CancellationToken::new();
        Established { reader, writer: FrameWriter::new(writer), start: None, abandoned }
    }

    /// Reads the acceptor's next response. Fails if it is a rejection.
    async fn read_response(&mut self) -> Result<Vec<u8>, PeerError> {
        let body = self.reader.next().await?;
        match body.split_first() {
            Some((&RESPONSE_ACCEPTED, rest)) => Ok(rest.to_vec()),
            Some((&RESPONSE_REJECTED, reason)) => {
                reject(sanitize_reason(&String::from_utf8_lossy(reason)))
            }
            _ => Err(malformed(())),
        }
    }

    /// Runs the acceptor's side of the handshake. A rejection is only returned; `accept_handshake`
    /// sends it.
    async fn authenticate(
        &mut self,
        identity: &NodeIdentity,
        admit: impl Fn(&Hello) -> Result<(), String>,
    ) -> Result<Hello, PeerError> {
        let body = self.reader.next().await?;
        let rest = body.strip_prefix(&MAGIC).ok_or(()).map_err(malformed)?;
        let (version, rest) = rest.split_first_chunk().ok_or(()).map_err(malformed)?;
        let version = u16::from_le_bytes(*version);
        if version != PROTOCOL_VERSION {
            return reject(format!(
                "node {} speaks version {PROTOCOL_VERSION} of the protocol, not {version}",
                identity.node
            ));
        }

        // Challenge the caller to prove that it knows the secret.
        let hello: HelloFrame = codec::decode(rest, PEER_HANDSHAKE_BYTES_MAX).map_err(malformed)?;
        let challenge = identity.nonce();
        self.writer.write_body(&[&[RESPONSE_ACCEPTED], &challenge[..]].concat()).await?;
        let proof = self.reader.next().await?;
        let transcript = [b"caller", &body[..], &challenge];
        let Some(key) = identity.secret.verify_proof(&transcript, &proof) else {
            return reject("the caller does not know the cluster's secret");
        };

        // A `to` of 0 accepts any node.
        if hello.to != 0 && hello.to != identity.node {
            return reject(format!("this is node {}, not node {}", identity.node, hello.to));
        }
        let stream = CallKind::from_number(hello.purpose);
        if stream.is_none() && hello.purpose != PURPOSE_CALLS {
            return reject(format!("no stream of kind {} is known here", hello.purpose));
        }

        let cluster = hello.cluster;
        let from = hello.from;
        let start = parse_start(&hello.nonce);
        let caller = Hello { cluster, from, start, stream, remote: String::new() };
        admit(&caller).map_err(PeerError::Refused)?;

        // Read the cluster id only now, because `admit` may have changed it.
        let cluster = identity.cluster();
        let node = identity.node;
        let welcome_fields = encode_welcome_fields(cluster, node);

        // Prove to the caller that this node knows the secret too.
        let proof = key.mac(&[b"acceptor", &body, &challenge, &welcome_fields]);
        let welcome = WelcomeFrame { cluster, node, proof: proof.finalize().into_bytes().into() };
        self.writer
            .write_body(&[&[RESPONSE_ACCEPTED], &codec::encode(&welcome)[..]].concat())
            .await?;
        Ok(caller)
    }
}
