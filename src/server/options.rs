//! Converts the configuration into the options of the individual components.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rand::RngCore;

use roost_cluster::node::{AuditFile, NodeOptions, ProcessInfo};
use roost_cluster::peer::{Acceptor, Net, Secret};
use roost_cluster::raft;
use roost_net::clock::Clock;
use roost_net::probe::{NetNodeFinder, NetProber, Prober};
use roost_net::process;
use roost_net::tls::{Files, TlsFiles};
use roost_protocols::config::{AuditConfig, ClusterConfig, Config, ProbeConfig, TlsConfig};

use super::settings;

/// By default, the audit files take at most one over this number of their disk.
const AUDIT_DISK_DIVISOR: u64 = 10;
/// The environment variable in which the Helm chart passes the pod's namespace.
const KUBERNETES_NAMESPACE: &str = "ROOST_KUBERNETES_NAMESPACE";

/// Returns the node's TLS settings, or `None` if no certificate is configured.
pub(super) fn tls_files(config: &Config) -> Option<Files> {
    let shared = secret(&config.cluster).derive_token("TLS tickets");
    let config = &config.tls;
    let TlsConfig { certificate, key, client_certificate_required, .. } = config.clone();
    (!certificate.as_os_str().is_empty()).then(|| Files {
        certificate,
        key,
        ca: ca_file(config),
        client_certificate_required,
        shared,
    })
}

fn ca_file(config: &TlsConfig) -> Option<PathBuf> {
    Some(config.ca.clone()).filter(|ca| !ca.as_os_str().is_empty())
}

fn secret(config: &ClusterConfig) -> Secret {
    let secret = Secret::new(config.secret.as_bytes());
    match config.other_secret.as_str() {
        "" => secret,
        other => secret.accepting(other.as_bytes()),
    }
}

fn prober(config: &Config) -> Option<NetProber> {
    let ProbeConfig { clients, networks } = config.probe.clone();
    NetProber::new(networks, clients, ca_file(&config.tls))
}

/// Returns the size at which the audit file is rotated. The defaults would let clients fill a small
/// disk, so they are scaled down for one. An operator's own values always apply.
fn audit_bytes_max(config: &Config) -> u64 {
    let AuditConfig { path, bytes_max, files_kept } = &config.audit;
    let defaults = AuditConfig::default();
    if (*bytes_max, *files_kept) != (defaults.bytes_max, defaults.files_kept) {
        return *bytes_max;
    }

    // The file and its directory may not exist yet.
    let path = PathBuf::from(".").join(&config.node.data_dir).join(path);
    let disk = path.ancestors().find_map(process::disk_bytes).filter(|(_, size)| *size > 0);

    // The lines that are not routine are repeated in a second set of files.
    let files = 2 * (u64::from(*files_kept) + 1);
    disk.map_or(u64::MAX, |(_, size)| size / AUDIT_DISK_DIVISOR / files).min(*bytes_max)
}

pub(super) fn node_options(
    config: &Config,
    net: Arc<dyn Net>,
    acceptor: Box<dyn Acceptor>,
) -> NodeOptions {
    NodeOptions {
        node: config.node.id,
        secret: secret(&config.cluster),
        net,
        acceptor,
        storage: Arc::new(config.node.data_dir.clone()),
        clock: Clock::system(),
        seed: rand::rng().next_u64(),
        raft: raft::Options {
            heartbeat_ms: config.raft.heartbeat_ms,
            election_ms_min: config.raft.election_ms_min,
            election_ms_max: config.raft.election_ms_max,
            log_entries_kept: config.raft.log_entries_kept,
            restore_leader: false,
        },
        tick: Duration::from_millis(config.sessions.tick_ms),
        check_interval: Duration::from_millis(config.znodes.check_interval_ms),
        container_empty_ms: config.znodes.container_empty_ms,
        timeouts_ms: (config.sessions.timeout_ms_min, config.sessions.timeout_ms_max),
        super_digest: config.access.super_digest.clone(),
        founder: config.access.administrator.clone(),
        snapshot_log_bytes: config.raft.snapshot_log_bytes,
        watch_bounds: Default::default(),
        prober: prober(config).map(|prober| Arc::new(prober) as Arc<dyn Prober>),
        servers: Some(Arc::new(NetNodeFinder {
            identity: tls_files(config)
                .map(|files| TlsFiles {
                    ca: None,
                    certificate: Some(files.certificate),
                    key: Some(files.key),
                })
                .unwrap_or_default(),
        })),
        audit: (!config.audit.path.as_os_str().is_empty()).then(|| AuditFile {
            path: config.node.data_dir.join(&config.audit.path),
            bytes_max: audit_bytes_max(config),
            kept: config.audit.files_kept,
        }),
        surroundings: ProcessInfo {
            settings: settings::shared(config),
            state_bytes_max: Some(config.znodes.state_bytes_max).filter(|bytes| *bytes > 0),
            kubernetes_namespace: std::env::var(KUBERNETES_NAMESPACE).ok(),
            ..ProcessInfo::default()
        },
        window_ms: None,
        tree: Default::default(),
        ignores_health: false,
    }
}
