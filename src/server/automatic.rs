//! Starts a node with automatic membership, and notices when it has to be restarted.

use std::future::pending;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::path::Path;
use std::time::Duration;

use roost_cluster::blocking;
use roost_cluster::file_access;
use roost_cluster::node::{
    AutomaticMembership, Node, NodeOptions, RecoveryError, RestartCause, StartError, VoterPolicy,
};
use roost_cluster::peer::Net;
use roost_core::tree::Tree;
use roost_core::types::{ClusterId, Member, parse_address};
use roost_protocols::config::Config;

use super::data_dir::{DataDir, RecoveryProgress};
use super::{HEALTH_INTERVAL, MEMBER_FILE, is_running};

/// The time between the two checks that precede a recovery.
const RECOVERY_PAUSE: Duration = Duration::from_secs(3);

/// Replays the whole log in a stopped node's data directory. Returns the state and its cluster.
pub type ReplayLog = fn(&Path) -> Result<(Tree, Option<ClusterId>), StartError>;

/// Starts the node. Returns `None` if it has been removed, and has to be restarted to join again.
pub(super) async fn start(
    config: Config,
    mut options: NodeOptions,
    replay: ReplayLog,
) -> Result<Option<Node>, StartError> {
    let dir = DataDir(&config.node.data_dir);
    let dir_error = |err: io::Error| format!("node.data_dir: {}: {err}", dir.0.display());
    if is_running(dir.0) == Some(true) {
        return Err(dir_error(io::Error::other("another node is using this directory")).into());
    }

    let settings = settings(&config, options.net.as_ref()).await?;
    let mut recovered = None;
    if let Some(previous) = dir.prepare().map_err(dir_error)? {
        let replayed = blocking::run(move || replay(&previous)).await;
        recovered = Some(replayed.map_err(|err| err.to_string())??);
        options.node = 1;
    }

    let node = match Node::start(options).await {
        Err(err) if err.is_removal() => {
            prepare_to_rejoin(dir).map_err(dir_error)?;
            return Ok(None);
        }
        // The other members word their objections for a node with a fixed id.
        Err(err) if err.is_final => {
            return Err(StartError::permanent(format!(
                "{}. With automatic membership, a node with an empty data directory joins without \
                 any command",
                err.why
            )));
        }
        started => started?,
    };
    tracing::info!(advertised = %settings.advertised.peer_addr, "membership is automatic");
    node.cluster().enable_automatic_membership(settings);

    if let Some((tree, before)) = recovered {
        // A node that was stopped could not check this when the recovery was requested.
        let refusal = node.cluster().check_quorum_is_lost().await.err().map(|err| err.to_string());
        if let Some(reason) = &refusal {
            tracing::warn!("{reason}: joining that cluster as a new node");
        } else {
            let bump_zxid = dir.requested_bump().map_err(dir_error)?;
            let recovering = node.cluster().recover_with_bump(tree, before, bump_zxid);
            let id = recovering.await.map_err(|err| err.to_string())?;
            node.cluster().record_init(&[], true);
            tracing::warn!(cluster = %format!("{id:032x}"), "recovered this node's state as a new cluster");
        }
        dir.end_recovery(refusal.as_deref()).map_err(dir_error)?;
    }
    Ok(Some(node))
}

fn prepare_to_rejoin(dir: DataDir<'_>) -> io::Result<()> {
    tracing::warn!(
        "this node was removed from the cluster: moving its data to previous/ in the data \
         directory, and joining as a new node"
    );
    dir.set_aside_at_next_start()
}

/// Waits until the node has to be restarted, and prepares its data directory for that.
pub(super) async fn wait_for_restart(node: &Node, dir: DataDir<'_>) -> io::Result<()> {
    let cluster = node.cluster();
    if !cluster.is_automatic() {
        return pending().await;
    }

    loop {
        tokio::time::sleep(HEALTH_INTERVAL).await;
        match cluster.pending_restart() {
            Some(RestartCause::IdAssigned) => return Ok(()),
            Some(RestartCause::Removed) => return prepare_to_rejoin(dir),
            None => {}
        }

        if dir.recovery_progress() == RecoveryProgress::Requested {
            match confirm_recovery(node).await {
                Ok(()) => return Ok(()),
                Err(err) => dir.end_recovery(Some(&err.to_string()))?,
            }
        }
    }
}

/// Checks twice that this node should recover the cluster. If several survivors are asked at once,
/// the pause lets the others see this node before it restarts, and refuse.
async fn confirm_recovery(node: &Node) -> Result<(), RecoveryError> {
    for pause in [Duration::ZERO, RECOVERY_PAUSE] {
        tokio::time::sleep(pause).await;
        node.cluster().check_quorum_is_lost().await?;
        node.cluster().check_is_best_survivor().await?;
    }
    Ok(())
}

async fn settings(config: &Config, net: &dyn Net) -> Result<AutomaticMembership, String> {
    let membership = &config.membership;
    let (host, peer_port) = match parse_address(&membership.advertise) {
        Some(configured) => configured,
        None => (default_host(config, net).await?, None),
    };

    let host = if host.contains(':') { format!("[{host}]") } else { host };
    let at_port = |port: u16| format!("{host}:{port}");
    let advertised = Member {
        node: config.node.id,
        peer_addr: at_port(peer_port.unwrap_or(config.peer.listen.port())),
        http_addr: at_port(config.http.listen.port()),
        zk_addr: config.zk.listen.map(|listen| at_port(listen.port())),
    };

    let policy = VoterPolicy {
        voters_min: membership.voters_min,
        voters_max: membership.voters_max,
        demote_after_ms: membership.demote_after_ms,
        promote_after_ms: membership.promote_after_ms,
        remove_after_ms: membership.remove_after_ms,
    };
    let join = membership.join.clone();
    Ok(AutomaticMembership { join, advertised, zone: membership.zone.clone(), policy })
}

/// Returns the host that the node advertises if none is configured.
async fn default_host(config: &Config, net: &dyn Net) -> Result<String, String> {
    // A member keeps its name, which may be the only one in its certificate.
    let stored = stored_host(&config.node.data_dir);
    if let Some(name) = stored.as_ref().filter(|host| host.parse::<IpAddr>().is_err()) {
        return Ok(name.clone());
    }

    let listen = config.peer.listen;
    if !listen.ip().is_unspecified() {
        return Ok(listen.ip().to_string());
    }

    for addr in &config.membership.join {
        let Some((host, Some(port))) = parse_address(addr) else { continue };
        let mut remotes = net.resolve(&host).await;
        remotes.retain(|ip| ip.is_ipv4() || listen.is_ipv6());
        if let Some(own) = remotes.iter().find_map(|ip| source_ip((*ip, port).into()).ok()) {
            return Ok(own.to_string());
        }
    }

    stored.ok_or_else(|| {
        "cannot determine this node's address, because no name in membership.join leads to a \
         reachable network: check the names, or set membership.advertise or ROOST_ADVERTISE"
            .to_owned()
    })
}

/// Returns the host that the node had when it last was a member.
fn stored_host(data_dir: &Path) -> Option<String> {
    let text = file_access::read(&data_dir.join(MEMBER_FILE)).ok()?;
    let member: Member = serde_json::from_str(&text).ok()?;
    parse_address(&member.peer_addr).map(|(host, _)| host)
}

/// Returns the address from which this machine would connect to `remote`. Sends no packet.
fn source_ip(remote: SocketAddr) -> io::Result<IpAddr> {
    let any: IpAddr =
        if remote.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(remote)?;
    Ok(socket.local_addr()?.ip())
}
