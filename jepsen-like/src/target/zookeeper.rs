//! Apache ZooKeeper as a target, using the Debian package with three or more servers.
//!
//! A server advertises its election address to its peers, which would then connect directly and
//! bypass the proxy. So the configuration uses host names, and each server gets its own hosts file.
//! There, its own name resolves to its listen address, and the other names resolve to proxies that
//! use the same ports on another loopback address.
//!
//! That address differs for each server, which tells a proxy who has connected. Asking the kernel
//! would be too slow: a server asks a peer with a higher id to call back, and closes that
//! connection immediately. If the request were lost, a restarted server could not rejoin.

use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::{Placement, System, eventually, printed_version, proxy_host_of};
use crate::client::{TargetClient, ZkClient};
use crate::judge;
use crate::workload::REQUEST_TIMEOUT;

const JAVA: &str = "/usr/bin/java";
/// Where Debian installs Java libraries. The `ZOOKEEPER_JARS` environment variable overrides it.
const DEBIAN_JARS: &str = "/usr/share/java";
/// The libraries on the class path. `zookeeper.jar` refers to the installed `zookeeper-jute.jar` by
/// its absolute path, so the one that belongs to another version has to come first.
const LIBRARIES: [&str; 3] = ["zookeeper-jute", "zookeeper", "slf4j-simple"];
/// The number of ticks after which the leader and a follower consider each other dead.
const SYNC_LIMIT: u64 = 4;
/// The number of ticks that a new leader waits for followers before it rejoins the election, as in
/// ZooKeeper's sample configuration.
const INIT_LIMIT: u64 = 10;
/// The upper bound on that wait with long ticks. The leader serves nothing in that time, so this
/// must be well within the startup timeout.
const INIT_LIMIT_MS_MAX: u64 = 20_000;
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);

/// Runs ZooKeeper servers with Java.
#[derive(Clone, Debug)]
pub struct ZooKeeper {
    /// ZooKeeper's `tickTime`. Sessions expire at multiples of it, and servers consider a peer dead
    /// after four ticks.
    pub tick_ms: u64,
}

impl ZooKeeper {
    /// Returns a message if Java or ZooKeeper is not installed.
    pub fn missing() -> Option<String> {
        let files = [JAVA.to_owned(), jar_path("zookeeper")];
        let missing = files.into_iter().find(|file| !Path::new(file).exists())?;
        Some(format!("{missing} does not exist: run scripts/install-zookeeper.sh"))
    }
}

fn jar_path(library: &str) -> String {
    let directory = std::env::var("ZOOKEEPER_JARS").unwrap_or_else(|_| DEBIAN_JARS.to_owned());
    format!("{directory}/{library}.jar")
}

fn class_path() -> String {
    let libraries = LIBRARIES.map(jar_path).join(":");

    // Only Debian's libraries name their own dependencies.
    match std::env::var("ZOOKEEPER_JARS") {
        Ok(directory) if directory != DEBIAN_JARS => format!("{libraries}:{directory}/*"),
        _ => libraries,
    }
}

/// Returns a server's response to the `srvr` command, or `None` if it is not serving.
async fn srvr(place: &Placement) -> Option<String> {
    let request = async {
        let mut stream = TcpStream::connect(("127.0.0.1", place.client)).await.ok()?;
        stream.write_all(b"srvr").await.ok()?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await.ok()?;
        response.contains("Mode: ").then_some(response)
    };
    timeout(STATUS_TIMEOUT, request).await.ok().flatten()
}

/// Writes a file, creating its parent directories.
fn write_file(path: &Path, text: &str) -> Result<(), String> {
    let failed = |err: std::io::Error| format!("{}: {err}", path.display());
    path.parent().map_or(Ok(()), std::fs::create_dir_all).map_err(failed)?;
    std::fs::write(path, text).map_err(failed)
}

impl System for ZooKeeper {
    fn name(&self) -> String {
        "zookeeper".into()
    }

    fn is_reached_by_name(&self) -> bool {
        true
    }

    fn version(&self) -> String {
        printed_version(
            JAVA,
            &["-cp", &class_path(), "org.apache.zookeeper.version.VersionInfoMain"],
        )
    }

    fn settings(&self) -> String {
        format!(
            "The tick is {} ms, because the minimum session timeout is two ticks. Servers \
                 time each other out after {SYNC_LIMIT} ticks. Clock jumps are not injected, \
                 because libfaketime makes Java several times slower.",
            self.tick_ms
        )
    }

    fn heeds_clocks(&self) -> bool {
        false
    }

    fn unpromised(&self) -> &'static [&'static str] {
        // `sync` does not consult a quorum, so the read after it may be stale. There is no separate
        // check for writes alone. A leader that has lost its quorum still renews sessions. A
        // follower needs a direct link to the leader, and responds to pings for a while without it.
        &[
            judge::WITNESS,
            judge::LINEARIZABLE,
            judge::NEVER_HIDDEN,
            judge::PROGRESS,
            judge::LOCK_WARNED,
            judge::ONE_PRIMARY,
        ]
    }

    fn client(&self, node: u8, addr: &str) -> Result<Arc<dyn TargetClient>, String> {
        Ok(Arc::new(ZkClient::new(node, addr, REQUEST_TIMEOUT)))
    }

    fn command(&self, place: &Placement) -> Result<Command, String> {
        let data = place.dir.join("data");
        write_file(&data.join("myid"), &place.node.to_string())?;

        // Give each server its own hosts file, in which the names of its peers resolve to their
        // proxies.
        let mut names = "127.0.0.1 localhost\n".to_owned();
        let mut members = String::new();
        for (node, peer, election) in &place.named {
            let ip =
                if *node == place.node { Ipv4Addr::LOCALHOST } else { proxy_host_of(place.node) };
            names += &format!("{ip} n{node}\n");
            members += &format!("server.{node}=n{node}:{peer}:{election}\n");
        }
        let hosts = place.dir.join("hosts");
        write_file(&hosts, &names)?;

        let init_limit = INIT_LIMIT.min(INIT_LIMIT_MS_MAX.div_ceil(self.tick_ms.max(1)));
        let config = format!(
            "tickTime={}\ninitLimit={init_limit}\nsyncLimit={SYNC_LIMIT}\n\
             minSessionTimeout=1000\nmaxSessionTimeout=3600000\nmaxClientCnxns=0\n\
             admin.enableServer=false\n4lw.commands.whitelist=srvr\ndataDir={}\nclientPort={}\n\
             clientPortAddress=127.0.0.1\n{members}",
            self.tick_ms,
            data.display(),
            place.client,
        );
        let file = place.dir.join("zoo.cfg");
        write_file(&file, &config)?;

        let mut command = Command::new(JAVA);
        command
            .args(["-Xmx256m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"])
            .arg("-Djava.net.preferIPv4Stack=true")
            .arg(format!("-Djdk.net.hosts.file={}", hosts.display()))
            .arg("-Dorg.slf4j.simpleLogger.defaultLogLevel=warn")
            .args(["-cp", &class_path(), "org.apache.zookeeper.server.quorum.QuorumPeerMain"])
            .arg(&file);
        Ok(command)
    }

    fn begin<'a>(&'a self, places: &'a [Placement]) -> BoxFuture<'a, Result<(), String>> {
        async move {
            for place in places {
                let serves = || async move { srvr(place).await.is_some() };
                eventually(&format!("server {} is serving", place.node), serves).await?;
            }
            Ok(())
        }
        .boxed()
    }

    fn leads<'a>(&'a self, place: &'a Placement) -> BoxFuture<'a, Option<u64>> {
        async move {
            let response = srvr(place).await?;
            let zxid = response.lines().find_map(|line| line.strip_prefix("Zxid: 0x"));
            let zxid = zxid.and_then(|zxid| u64::from_str_radix(zxid, 16).ok()).unwrap_or(0);
            // ZooKeeper's equivalent of a term is the epoch, which is the upper half of the zxid.
            response.contains("Mode: leader").then_some(zxid >> 32)
        }
        .boxed()
    }
}
