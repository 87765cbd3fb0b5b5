//! Runs a real ZooKeeper server.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::harness::{Process, create_log};

const JAVA: &str = "/usr/bin/java";
const JAR: &str = "/usr/share/java/zookeeper.jar";

pub(crate) struct ZooKeeperServer {
    config: PathBuf,
    log: PathBuf,
    pub(crate) address: String,
    pub(crate) process: Process,
}

impl ZooKeeperServer {
    /// Starts a new server with all the features that the tests need, and with fsync disabled.
    /// Tests that call this must be marked `#[ignore]`.
    pub(crate) fn start(dir: &Path, port: u16) -> ZooKeeperServer {
        assert!(
            Path::new(JAVA).exists() && Path::new(JAR).exists(),
            "ZooKeeper is not installed: on Debian, run scripts/install-zookeeper.sh"
        );

        fs::create_dir_all(dir).unwrap();
        let config = dir.join("zoo.cfg");
        let data = dir.join("data");
        let text = format!(
            "tickTime=1000\nminSessionTimeout=1000\nmaxSessionTimeout=600000\nmaxClientCnxns=0\ndataDir={}\n\
             clientPort={port}\nclientPortAddress=127.0.0.1\nadmin.enableServer=false\nextendedTypesEnabled=true\nforceSync=no\n",
            data.display()
        );
        fs::write(&config, text).unwrap();

        let log = create_log(dir, "log");
        let process = run(&config, &log);
        ZooKeeperServer { config, log, address: format!("127.0.0.1:{port}"), process }
    }

    pub(crate) fn restart(&mut self) {
        self.process = run(&self.config, &self.log);
    }
}

fn run(config: &Path, log: &Path) -> Process {
    let mut command = Command::new(JAVA);
    command
        .args(["-Xmx512m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"])
        // Otherwise, it could delete container and TTL znodes at any moment.
        .arg("-Dznode.container.checkIntervalMs=86400000")
        .args(["-cp", JAR, "org.apache.zookeeper.server.quorum.QuorumPeerMain"])
        .arg(config);
    Process::spawn(command, log)
}
