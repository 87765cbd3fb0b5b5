use std::net::SocketAddr;

use roost::jute::Request;
use roost::zk::Section;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::client::{Client, cluster, create, get, open, section};
use crate::harness::in_time;

/// Sends a four-letter word and returns the response.
pub(crate) async fn send_word(server: SocketAddr, word: &str) -> String {
    let mut stream = TcpStream::connect(server).await.unwrap();
    stream.write_all(word.as_bytes()).await.unwrap();
    let mut response = String::new();
    in_time("the four-letter command gets a response", stream.read_to_string(&mut response))
        .await
        .unwrap();
    response
}

#[tokio::test(flavor = "multi_thread")]
async fn four_letter_words_have_the_format_that_monitoring_tools_expect() {
    let (cluster, servers) = cluster(3).await;
    let leader = cluster.leader().await;
    let mut client = Client::new(servers[leader as usize - 1]).await;
    client.call(create("/w", 1)).await.unwrap();
    client.call(get("/w", true)).await.unwrap();
    let server = servers[leader as usize - 1];
    let session = format!("0x{:x}", client.session.0);

    assert_eq!(send_word(server, "ruok").await, "imok");
    assert_eq!(send_word(server, "isro").await, "rw");
    let srvr = send_word(server, "srvr").await;
    assert!(srvr.starts_with("Zookeeper version: 3.9."), "{srvr}");
    assert!(srvr.contains("\nMode: leader\nNode count: 5\nProposal sizes "), "{srvr}");
    let stat = send_word(server, "stat").await;
    assert!(stat.contains("Clients:\n /127.0.0.1:") && stat.contains("\n\nLatency min/"), "{stat}");

    let mntr = send_word(server, "mntr").await;
    for line in ["zk_server_state\tleader", "zk_znode_count\t5", "zk_watch_count\t1"] {
        assert!(mntr.lines().any(|actual| actual == line), "{line} is not in {mntr}");
    }
    assert!(mntr.lines().all(|line| line.starts_with("zk_") && line.contains('\t')), "{mntr}");

    let cons = send_word(server, "cons").await;
    assert!(cons.contains(&format!("sid={session},lop=GETD")), "{cons}");
    let zxid = cluster.node(leader).local().zxid().0;
    assert!(cons.contains(&format!(",lcxid=0x2,lzxid=0x{zxid:x},lresp=")), "{cons}");

    assert!(send_word(server, "dump").await.contains(&format!("{session}:\n\t/w\n")));
    assert_eq!(
        send_word(server, "wchs").await,
        "1 connections watching 1 paths\nTotal watches:1\n"
    );
    assert_eq!(send_word(server, "wchc").await, format!("{session}\n\t/w\n\n"));
    assert_eq!(send_word(server, "wchp").await, format!("/w\n\t{session}\n\n"));

    let conf = send_word(server, "conf").await;
    assert!(conf.contains(&format!("clientPort={}\n", server.port())), "{conf}");
    let hash = |node| {
        let tree = cluster.node(node).local();
        format!("{:x}: {}\n", tree.zxid().0, tree.digest().0)
    };
    assert_eq!(send_word(server, "hash").await, hash(leader));
    assert!(send_word(server, "dirs").await.starts_with("datadir_size: "));
    assert!(send_word(server, "envi").await.starts_with("Environment:\nzookeeper.version=3.9."));

    assert_eq!(send_word(server, "crst").await, "Connection stats reset.\n");
    let line = |text: &str, key: &str| {
        let line = text.lines().find_map(|line| line.strip_prefix(key).map(str::to_owned));
        line.unwrap_or_else(|| panic!("{key} is not in {text}")).parse::<u64>().unwrap()
    };
    assert!(
        line(&send_word(server, "srvr").await, "Received: ") >= 2,
        "the server's counters are kept"
    );
    assert!(send_word(server, "cons").await.contains("recved=0,sent=0,sid="));
    assert_eq!(send_word(server, "srst").await, "Server stats reset.\n");
    assert_eq!(line(&send_word(server, "srvr").await, "Received: "), 0);
    let proposals = send_word(server, "srvr").await;
    assert!(proposals.contains("\nProposal sizes last/min/max: "), "{proposals}");
    client.call(Request::CloseSession).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_disallowed_word_and_a_leaderless_node_respond_like_zookeeper() {
    let (cluster, servers) = cluster(3).await;
    let words = roost::zk::parse_words(&["ruok".to_owned()]).unwrap();
    let server = open(&cluster, 1, Section { words, ..section() }).await;
    assert_eq!(send_word(server, "ruok").await, "imok");
    let rejection = "stat is not executed because it is not in the whitelist.\n";
    assert_eq!(send_word(server, "stat").await, rejection);

    cluster.crash(2, 0).await;
    cluster.crash(3, 0).await;
    let node = cluster.node(1);
    in_time("the node knows that it has no leader", node.cluster().wait_until_isolated()).await;
    let not_serving = "This ZooKeeper instance is not currently serving requests\n";
    assert_eq!(send_word(servers[0], "srvr").await, not_serving);
    assert_eq!(send_word(servers[0], "isro").await, "null");
}
