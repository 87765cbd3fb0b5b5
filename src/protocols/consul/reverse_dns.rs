//! Finds the host name of an IP address, in `/etc/hosts` or in its PTR record. The standard library
//! has no reverse lookup.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use hickory_proto::op::{Message, MessageType, OpCode, Query};
use hickory_proto::rr::{Name, RData, RecordType};
use tokio::net::UdpSocket;
use tokio::time::timeout;

use roost_cluster::blocking;

/// How long one name server may take to respond.
const TIMEOUT: Duration = Duration::from_millis(500);
/// The number of name servers that are tried, as in the system's resolver.
const SERVERS_MAX: usize = 3;
/// The maximum size of a response to a query without EDNS.
const RESPONSE_BYTES_MAX: usize = 512;

pub(super) async fn look_up(ip: IpAddr) -> Option<String> {
    let read = |path| std::fs::read_to_string(path).unwrap_or_default();
    let files = blocking::run(move || ["/etc/hosts", "/etc/resolv.conf"].map(read));
    let [hosts, resolv_conf] = files.await.ok()?;

    if let Some(name) = name_in_hosts(&hosts, ip) {
        return Some(name.to_owned());
    }
    for server in name_servers(&resolv_conf).take(SERVERS_MAX) {
        if let Ok(Some(name)) = timeout(TIMEOUT, query(server, ip)).await {
            return Some(name);
        }
    }
    None
}

/// Iterates over the first two words of each line, ignoring comments.
fn pairs(text: &str) -> impl Iterator<Item = (&str, &str)> {
    text.lines().filter_map(|line| {
        let mut words = line.split('#').next()?.split_whitespace();
        words.next().zip(words.next())
    })
}

fn name_in_hosts(hosts: &str, ip: IpAddr) -> Option<&str> {
    pairs(hosts).find(|(address, _)| address.parse() == Ok(ip)).map(|(_, name)| name)
}

fn name_servers(resolv_conf: &str) -> impl Iterator<Item = SocketAddr> {
    let servers = pairs(resolv_conf).filter(|(keyword, _)| *keyword == "nameserver");
    servers.filter_map(|(_, address)| Some(SocketAddr::new(address.parse().ok()?, 53)))
}

/// Asks `server` for the PTR record of `ip`.
async fn query(server: SocketAddr, ip: IpAddr) -> Option<String> {
    let mut request = Message::new(rand::random(), MessageType::Query, OpCode::Query);
    request.metadata.recursion_desired = true;
    request.add_query(Query::query(Name::from(ip), RecordType::PTR));

    let any: IpAddr =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await.ok()?;
    socket.connect(server).await.ok()?;
    socket.send(&request.to_vec().ok()?).await.ok()?;

    let mut buffer = [0; RESPONSE_BYTES_MAX];
    let length = socket.recv(&mut buffer).await.ok()?;
    let response = Message::from_vec(&buffer[..length]).ok()?;
    if response.metadata.id != request.metadata.id {
        return None;
    }

    response.answers.iter().find_map(|record| match &record.data {
        RData::PTR(name) => Some(name.0.to_ascii()),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use hickory_proto::rr::Record;
    use hickory_proto::rr::rdata::PTR;

    use super::*;

    #[test]
    fn system_files_are_read_without_their_comments() {
        let hosts = "# 10.0.0.7 old\n10.0.0.8 mq-2\n10.0.0.7\tmq-1.example mq-1 # broker\n";
        assert_eq!(name_in_hosts(hosts, [10, 0, 0, 7].into()), Some("mq-1.example"));
        assert_eq!(name_in_hosts(hosts, [10, 0, 0, 9].into()), None);

        let servers = name_servers("search example\n#nameserver 10.0.0.1\nnameserver fd00::1\n");
        assert_eq!(servers.map(|server| server.to_string()).collect::<Vec<_>>(), ["[fd00::1]:53"]);
    }

    #[tokio::test]
    async fn name_comes_from_the_ptr_record() {
        let server = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let serving = async {
            let mut buffer = [0; RESPONSE_BYTES_MAX];
            let (length, client) = server.recv_from(&mut buffer).await.unwrap();
            let request = Message::from_vec(&buffer[..length]).unwrap();
            let asked = request.queries[0].name().clone();
            assert_eq!(asked.to_ascii(), "7.0.0.10.in-addr.arpa.");

            let mut response = Message::response(request.metadata.id, OpCode::Query);
            let name = RData::PTR(PTR(Name::from_ascii("mq-1.example.").unwrap()));
            response.add_answer(Record::from_rdata(asked, 0, name));
            server.send_to(&response.to_vec().unwrap(), client).await.unwrap();
        };

        let asking = query(server.local_addr().unwrap(), [10, 0, 0, 7].into());
        assert_eq!(tokio::join!(asking, serving).0.as_deref(), Some("mq-1.example."));
    }
}
