//! A private network in which each node has its own namespace, and this process is one more host.
//!
//! The nodes are connected in one of two ways. On a bridge, a packet filter in the receiver's
//! namespace cuts links and drops packets. Alternatively, their veth pairs end in a [`Switch`],
//! which supports every link fault.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::Write as _;
use std::net::Ipv4Addr;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use crate::net::{HOST, Links, Switch};
use crate::schedule::{End, Link, Network};

/// The number of networks that this process has created, which keeps their names unique.
static NETWORKS_CREATED: AtomicU32 = AtomicU32::new(0);

/// The network namespaces of a cluster's nodes. Dropping this deletes them, so their processes must
/// have exited by then.
#[derive(Debug)]
pub(super) struct Namespaces {
    name: String,
    subnet: (u8, u8),
    nodes: u8,
    /// The filter rules that were last installed for each node.
    rules: BTreeMap<u8, String>,
    /// The switch, or `None` if the nodes are on a bridge.
    switch: Option<Switch>,
}

impl Namespaces {
    /// Creates namespaces for `nodes` nodes. If `switched` is given, they are connected by a switch
    /// that follows those links, and otherwise by a bridge. Fails if a privilege or a tool is
    /// missing.
    pub(super) fn create(nodes: u8, switched: Option<&Links>) -> Result<Namespaces, String> {
        let number = std::process::id() ^ (NETWORKS_CREATED.fetch_add(1, Ordering::Relaxed) << 20);
        // Interface names are limited to 15 characters.
        let name = format!("rj{:x}", number);
        let subnet = (128 + (number / 250 % 100) as u8, (number % 250) as u8);
        let rules = BTreeMap::new();
        let switch = None;
        let mut namespaces = Namespaces { name, subnet, nodes, rules, switch };

        // Connect this process.
        let (host_link, (high, low), mac) = (&namespaces.name, subnet, mac(HOST));
        match switched {
            None => run(&format!("ip link add {host_link} type bridge"))?,
            Some(_) => {
                let port = namespaces.veth_name(HOST);
                run(&format!("ip link add {host_link} address {mac} type veth peer name {port}"))?;
                run(&format!("ip link set {host_link} {ONE_SEGMENT}"))?;
                run(&format!("ip link set {port} {NO_ARP} up"))?;
            }
        }
        run(&format!("ip addr add 10.{high}.{low}.254/24 dev {host_link}"))?;
        run(&format!("ip link set {host_link} up"))?;

        // Create and connect each node's namespace.
        for node in 1..=nodes {
            let namespace = namespaces.namespace_name(node);
            let link = namespaces.veth_name(node);
            let host = namespaces.host(node);
            run(&format!("ip netns add {namespace}"))?;
            let mac = self::mac(node);
            run(&format!(
                "ip link add {link} type veth peer name eth0 address {mac} netns {namespace}"
            ))?;

            match switched {
                None => {
                    run(&format!("ip link set {link} master {host_link} up"))?;
                    install_rules(&namespace, "")?;
                }
                Some(_) => {
                    run(&format!("ip link set {link} {NO_ARP} up"))?;
                    run(&format!("ip -n {namespace} link set eth0 {ONE_SEGMENT}"))?;
                }
            }

            run(&format!("ip -n {namespace} addr add {host}/24 dev eth0"))?;
            run(&format!("ip -n {namespace} link set eth0 up"))?;
            run(&format!("ip -n {namespace} link set lo up"))?;
        }

        if let Some(links) = switched {
            let ports: Vec<_> =
                (HOST..=nodes).map(|port| (port, namespaces.veth_name(port))).collect();
            namespaces.switch = Some(Switch::start(&ports, links)?);
        }
        Ok(namespaces)
    }

    /// Returns whether the nodes are on a switch, which supports every link fault.
    pub(super) fn has_switch(&self) -> bool {
        self.switch.is_some()
    }

    fn namespace_name(&self, node: u8) -> String {
        format!("{}-n{node}", self.name)
    }

    fn veth_name(&self, node: u8) -> String {
        format!("{}n{node}", self.name)
    }

    /// Returns the IP address of `node`.
    pub(super) fn host(&self, node: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, self.subnet.0, self.subnet.1, node)
    }

    /// Returns the command prefix that runs a command in the namespace of `node`.
    pub(super) fn prefix(&self, node: u8) -> Vec<String> {
        vec!["nsenter".into(), format!("--net=/run/netns/{}", self.namespace_name(node))]
    }

    /// Applies `network` to the links between nodes. A bridge ignores delays and bandwidth limits.
    /// With a switch this does nothing, because the switch reads the link state itself.
    pub(super) fn set(&mut self, network: &Network) -> Result<(), String> {
        if self.has_switch() {
            return Ok(());
        }

        for node in 1..=self.nodes {
            let mut rules = String::new();
            for (from, to, link) in network.faulty_links() {
                if let End::Node(from) = from
                    && to == End::Node(node)
                {
                    let _ = writeln!(rules, "{}", self.rule(from, link));
                }
            }

            if self.rules.get(&node) != Some(&rules) {
                install_rules(&self.namespace_name(node), &rules)?;
                self.rules.insert(node, rules);
            }
        }
        Ok(())
    }

    fn rule(&self, from: u8, link: Link) -> String {
        let from = self.host(from);
        match link {
            Link { is_cut: true, .. } => format!("ip saddr {from} drop"),
            Link { loss_percent: 0, .. } => String::new(),
            Link { loss_percent, .. } => {
                format!("ip saddr {from} numgen random mod 100 < {loss_percent} drop")
            }
        }
    }
}

impl Drop for Namespaces {
    fn drop(&mut self) {
        drop(self.switch.take());
        for node in 1..=self.nodes {
            // Deleting the namespace also deletes its veth pair.
            let _ = run(&format!("ip netns del {}", self.namespace_name(node)));
        }
        let _ = run(&format!("ip link del {}", self.name));
    }
}

/// Keeps the switch's end of a veth pair from responding to ARP for this host, which has its own
/// port.
const NO_ARP: &str = "arp off";
/// Disables segmentation offload, so that the switch sees individual packets.
const ONE_SEGMENT: &str = "gso_max_segs 1";

/// Returns the MAC address of the host on a switch port. Its last byte is the port number.
fn mac(port: u8) -> String {
    format!("02:00:00:00:00:{port:02x}")
}

/// Atomically replaces all filter rules in `namespace`.
fn install_rules(namespace: &str, rules: &str) -> Result<(), String> {
    let text = format!(
        "table ip chaos {{}}\ndelete table ip chaos\ntable ip chaos {{\nchain in {{\n\
         type filter hook input priority 0; policy accept;\n{rules}}}\n}}\n"
    );

    let mut command = Command::new("nsenter");
    command.args([&format!("--net=/run/netns/{namespace}"), "nft", "-f", "-"]);
    let nft_error = |err: std::io::Error| format!("nft: {err}");
    let pipes = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = pipes.spawn().map_err(nft_error)?;
    if let Some(mut stdin) = child.stdin.take() {
        stdin.write_all(text.as_bytes()).map_err(nft_error)?;
    }

    let output = child.wait_with_output().map_err(nft_error)?;
    if output.status.success() {
        Ok(())
    } else {
        Err(format!("nft: {}", String::from_utf8_lossy(&output.stderr).trim()))
    }
}

/// Runs a command line, split at spaces and without a shell.
fn run(line: &str) -> Result<(), String> {
    let mut words = line.split(' ');
    let output = Command::new(words.next().unwrap_or_default()).args(words).output();
    let output = output.map_err(|err| format!("{line}: {err}"))?;
    if output.status.success() {
        Ok(())
    } else {
        Err(format!("{line}: {}", String::from_utf8_lossy(&output.stderr).trim()))
    }
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::io::{Read as _, Write as _};
    use std::net::{Shutdown, TcpListener, TcpStream};
    use std::process::Command;
    use std::thread;

    use nix::sched::{CloneFlags, setns};

    use super::Namespaces;
    use crate::clock::Clock;
    use crate::net::Links;
    use crate::schedule::{End, Fault, Network};

    /// Returns whether `from` can reach `to`, by connecting to a closed port. Waits one second if
    /// the link is expected to be cut. Otherwise it waits longer, because an ARP request that was
    /// lost during a cut is only retried after a second.
    fn reaches(namespaces: &Namespaces, from: u8, to: u8, is_cut: bool) -> bool {
        let prefix = namespaces.prefix(from);
        let mut ping = Command::new(&prefix[0]);
        let timeout_s = if is_cut { "1" } else { "10" };
        ping.arg(&prefix[1]).args(["timeout", timeout_s, "bash", "-c"]);

        // "Connection refused" proves that packets pass. A cut link gives no response at all.
        let script = format!("exec 3<>/dev/tcp/{}/9", namespaces.host(to));
        let output = ping.arg(script).output().unwrap();
        String::from_utf8_lossy(&output.stderr).contains("refused")
    }

    fn network_with(faults: &[&str]) -> Network {
        let faults: Vec<Fault> = faults.iter().map(|fault| fault.parse().unwrap()).collect();
        Network::with_faults(&faults, 3)
    }

    #[test]
    #[ignore = "needs root, iproute2 and nftables"]
    fn partitions_block_packets_until_they_heal() {
        for is_switched in [false, true] {
            let links = Links::default();
            let mut namespaces = Namespaces::create(3, is_switched.then_some(&links)).unwrap();
            assert!(reaches(&namespaces, 1, 2, false));

            for (faults, is_cut) in [(&["partition n1 | rest"][..], true), (&[], false)] {
                links.set(network_with(faults));
                namespaces.set(&network_with(faults)).unwrap();
                for (from, to) in [(1, 2), (3, 1)] {
                    assert!(
                        reaches(&namespaces, from, to, is_cut) != is_cut,
                        "{from} to {to}: {is_cut}"
                    );
                }
                assert!(reaches(&namespaces, 3, 2, false));
            }
        }
    }

    /// Runs `f` on a thread in the namespace of `node`. Sockets that it creates stay in that
    /// namespace.
    fn spawn_in<T: Send + 'static>(
        namespaces: &Namespaces,
        node: u8,
        f: impl FnOnce() -> T + Send + 'static,
    ) -> thread::JoinHandle<T> {
        let namespace =
            File::open(format!("/run/netns/{}", namespaces.namespace_name(node))).unwrap();
        thread::spawn(move || {
            setns(namespace, CloneFlags::CLONE_NEWNET).unwrap();
            f()
        })
    }

    /// Sends `bytes` from node 1 to an echo server on node 2. Returns the echo, and the time to
    /// connect in milliseconds.
    fn echo(namespaces: &Namespaces, bytes: Vec<u8>) -> (Vec<u8>, u64) {
        let host = namespaces.host(2);
        let listener =
            spawn_in(namespaces, 2, move || TcpListener::bind((host, 0)).unwrap()).join().unwrap();
        let addr = listener.local_addr().unwrap();

        let server = thread::spawn(move || {
            let mut stream = listener.accept().unwrap().0;
            let mut received = Vec::new();
            stream.read_to_end(&mut received).unwrap();
            stream.write_all(&received).unwrap();
        });

        let client = spawn_in(namespaces, 1, move || {
            let clock = Clock::start();
            let mut stream = TcpStream::connect(addr).unwrap();
            let took_ms = clock.now_ms();
            stream.write_all(&bytes).unwrap();
            stream.shutdown(Shutdown::Write).unwrap();
            let mut echoed = Vec::new();
            stream.read_to_end(&mut echoed).unwrap();
            (echoed, took_ms)
        });

        server.join().unwrap();
        client.join().unwrap()
    }

    #[test]
    #[ignore = "needs root, iproute2 and nftables"]
    fn tcp_recovers_when_the_switch_delays_drops_duplicates_and_reorders_packets() {
        let links = Links::seeded(7);
        let namespaces = Namespaces::create(3, Some(&links)).unwrap();
        let bytes: Vec<u8> = (0..400_000_u32).map(|n| (n % 251) as u8).collect();

        links.set(network_with(&[
            "delay n1 5ms jitter 2ms",
            "loss n1 1%",
            "duplicate n2 10%",
            "reorder n1 20% 4ms",
        ]));

        let (echoed, took_ms) = echo(&namespaces, bytes.clone());
        assert!(echoed == bytes, "{} bytes of {}", echoed.len(), bytes.len());
        assert!(took_ms >= 10, "the round trip took {took_ms} ms");

        let tally = links.stats(End::Node(1), End::Node(2));
        assert!(tally.lost > 0 && tally.duplicated > 0 && tally.reordered > 0, "{tally:?}");
    }
}
