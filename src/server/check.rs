//! `roost serve --check`: finds problems that would prevent a node from starting, without starting
//! it. It is safe to run while the node is up.

use std::fs::File;
use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::path::Path;

use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use nix::unistd::{AccessFlags, access};

use roost_cluster::file_access;
use roost_core::types::Member;
use roost_net::tls::{self, TlsMode};
use roost_protocols::config::Config;
use roost_protocols::interface::Socket;

use super::filter;
use super::options::tls_files;
use super::{MEMBER_FILE, advertised_hosts};

/// Checks the configuration file at `path`, and the files and ports that it refers to. Returns a
/// one-line summary, or one line per problem.
pub fn check(path: &Path) -> Result<String, Vec<String>> {
    let config = Config::load(path).map_err(|problem| vec![problem])?;
    let is_running = is_running(&config.node.data_dir) == Some(true);

    let mut problems = Vec::new();
    let mut record = |outcome: Result<(), String>| problems.extend(outcome.err());
    record(filter::parse(&config.log.filter).map(drop).map_err(|err| format!("log.filter: {err}")));

    if let Some(files) = tls_files(&config) {
        // The certificate must cover the addresses that the node advertises, if it has recorded any
        // yet.
        let member = file_access::read(&config.node.data_dir.join(MEMBER_FILE)).ok();
        let member: Option<Member> =
            member.and_then(|text| serde_json::from_slice(text.as_bytes()).ok());
        let is_for_nodes = config.peer.tls != TlsMode::Off;
        let hosts = member.map_or_else(Vec::new, |member| advertised_hosts(&member, is_for_nodes));
        record(tls::check(files, hosts, is_for_nodes).map_err(|err| err.to_string()));
    }

    record(check_directory(&config.node.data_dir));

    let mut ports = vec![
        ("http", Socket::Tcp(0), config.http.listen),
        ("peer", Socket::Tcp(0), config.peer.listen),
    ];
    for interface in config.interfaces() {
        let about = interface.about;
        let sockets = interface.listen.into_iter().flat_map(|listen| about.sockets_at(listen));
        ports.extend(sockets.map(|(socket, address)| (about.name, socket, address)));
    }

    // Check each port against the earlier ones before trying to bind it. A TCP and a UDP socket may
    // share a port.
    for (index, (name, socket, address)) in ports.iter().enumerate() {
        let is_conflict = |other: &&(&str, Socket, SocketAddr)| {
            (other.1 == Socket::Udp) == (*socket == Socket::Udp) && is_same_port(other.2, *address)
        };
        match ports[..index].iter().find(is_conflict) {
            Some((other, ..)) => record(Err(format!(
                "{name}.listen: {address} is already used by {other}.listen: use another port"
            ))),
            None => record(check_port(name, *socket, *address, is_running)),
        }
    }

    problems.dedup();
    let path = path.display();
    let node = if config.membership.is_automatic() {
        "the node".to_owned()
    } else {
        format!("node {}", config.node.id)
    };
    match problems.is_empty() {
        true if is_running => Ok(format!("{path}: {node} can restart with this configuration")),
        true => Ok(format!("{path}: {node} can start with this configuration")),
        false => Err(problems.into_iter().map(|problem| format!("{path}: {problem}")).collect()),
    }
}

/// Returns whether a running node holds the lock on `data_dir`, or `None` if this user lacks
/// permission to check.
pub fn is_running(data_dir: &Path) -> Option<bool> {
    // Version 0.1 only locks `raft/db`.
    let locked = ["raft/mark", "raft/db"].map(|locked| match File::open(data_dir.join(locked)) {
        Err(err) if err.kind() == io::ErrorKind::PermissionDenied => None,
        Err(_) => Some(false),
        Ok(file) => {
            let lock = Flock::lock(file, FlockArg::LockExclusiveNonblock);
            Some(matches!(lock, Err((_, Errno::EWOULDBLOCK))))
        }
    });
    let locked: Vec<bool> = locked.into_iter().collect::<Option<_>>()?;
    Some(locked.contains(&true))
}

fn is_same_port(first: SocketAddr, second: SocketAddr) -> bool {
    let is_wildcard = first.ip().is_unspecified() || second.ip().is_unspecified();
    first.port() == second.port() && first.port() != 0 && (is_wildcard || first.ip() == second.ip())
}

/// Checks that the node could listen on `address`. If it is already running, its ports are expected
/// to be in use.
fn check_port(
    section: &str,
    socket: Socket,
    address: SocketAddr,
    is_running: bool,
) -> Result<(), String> {
    let bound = match socket {
        Socket::Tcp(_) => TcpListener::bind(address).map(drop),
        Socket::Udp => UdpSocket::bind(address).map(drop),
    };
    match bound {
        Err(err) if err.kind() == io::ErrorKind::AddrInUse && is_running => Ok(()),
        Err(err) => Err(format!("{section}.listen: cannot listen on {address}: {err}")),
        Ok(()) => Ok(()),
    }
}

/// Checks that this user can write to `dir`, or create it.
fn check_directory(dir: &Path) -> Result<(), String> {
    let fail = |problem: String| Err(format!("node.data_dir: {}: {problem}", dir.display()));
    let absolute = std::path::absolute(dir).map_err(|err| format!("node.data_dir: {err}"))?;
    let Some(existing) = absolute.ancestors().find(|path| path.exists()) else { return Ok(()) };

    if !existing.is_dir() {
        return fail(format!("{} is not a directory", existing.display()));
    }
    match access(existing, AccessFlags::W_OK | AccessFlags::X_OK) {
        Ok(()) => Ok(()),
        Err(err) => fail(format!(
            "the current user cannot write to {} ({}): run the check as the user that runs \
                 the node, or change the directory's owner",
            existing.display(),
            err.desc()
        )),
    }
}

#[cfg(test)]
mod tests {
    use roost_net::clock::Clock;
    use roost_net::tls::{Authority, Subject};

    use super::*;

    #[test]
    fn certificate_must_cover_the_advertised_hosts() {
        let dir = tempfile::tempdir().unwrap();
        let now_s = Clock::system().wall_ms() / 1_000;
        let root = Authority::generate(1, now_s).unwrap();
        let root = Authority::from_pem(&root.certificate, &root.key).unwrap();
        let issued =
            root.issue_certificate(Subject::Node(&["roost-1".to_owned()]), 1, now_s).unwrap();

        let [file, certificate, key, member] =
            ["node.toml", "crt", "key", MEMBER_FILE].map(|name| dir.path().join(name));
        std::fs::write(&certificate, issued.certificate).unwrap();
        std::fs::write(&key, issued.key).unwrap();
        let text = format!(
            "[node]\nid = 1\ndata_dir = {:?}\n[http]\nlisten = \"127.0.0.1:0\"\n[peer]\nlisten = \"127.0.0.1:0\"\n\
             [cluster]\nsecret = \"0123456789abcdef\"\n[tls]\ncertificate = {certificate:?}\nkey = {key:?}\n",
            dir.path()
        );
        std::fs::write(&file, text).unwrap();

        assert!(check(&file).is_ok(), "its addresses are not known yet");
        for (host, is_valid) in [("roost-1", true), ("roost-2", false)] {
            let peer_addr = "elsewhere:1".to_owned();
            let http_addr = format!("{host}:2");
            let own = Member { node: 1, peer_addr, http_addr, zk_addr: None };
            file_access::write(&member, &serde_json::to_string(&own).unwrap()).unwrap();
            let checked = check(&file);
            let lacks = |problems: &Vec<String>| problems[0].contains("is not valid for roost-2");
            assert!(checked.as_ref().map_or_else(lacks, |_| is_valid), "{checked:?}");
        }
    }

    #[test]
    fn every_port_and_the_directory_are_checked() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("node.toml");
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let taken = taken.local_addr().unwrap();
        let checked = |data_dir: &str, extra_config: &str| {
            let text = format!(
                "[node]\nid = 1\ndata_dir = \"{}/{data_dir}\"\n[http]\nlisten = \"127.0.0.1:0\"\n[peer]\n\
                 listen = \"127.0.0.1:0\"\n[cluster]\nsecret = \"0123456789abcdef\"\n{extra_config}",
                dir.path().display()
            );
            std::fs::write(&file, text).unwrap();
            check(&file)
        };

        assert!(checked("new/data", "").unwrap().contains("node 1 can start with this"));
        assert!(!dir.path().join("new").exists(), "nothing is created");

        for section in ["zk", "consul", "eureka", "dns"] {
            let problems =
                checked("data", &format!("[{section}]\nlisten = \"{taken}\"")).unwrap_err();
            assert!(
                problems[0].contains(&format!("{section}.listen: cannot listen")),
                "{problems:?}"
            );
        }

        let twice = "[consul]\nlisten = \"0.0.0.0:8500\"\n[eureka]\nlisten = \"127.0.0.1:8500\"";
        let problems = checked("node.toml", twice).unwrap_err().join("\n");
        for text in ["is not a directory", "0.0.0.0:8500 is already used by eureka.listen"] {
            assert!(problems.contains(text), "{problems}");
        }
    }
}
