//! Checks that the functions that returned their error as a string in version 0.5.0 still do so
//! under `roost::`, although roost's own crates now use typed errors.

#![allow(deprecated)]

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use tokio::net::TcpStream;

use roost::access::{Grantee, Right};
use roost::backup::age::{Decryptor, Encryptor, Recipient};
use roost::backup::{Head, Part, Reader, Restorer};
use roost::identity::SuperDigest;
use roost::node::Node;
use roost::policy::Pattern;
use roost::raft::Content;
use roost::registry::{self, DubboRule, Edition, Effective, Health, Instance, List};
use roost::storage::{LogEntry, Recovered};
use roost::threads::Threads;
use roost::tls::{Authority, Connector, Duplex, Files, Issued, Subject, Tls, TlsFiles};
use roost::tree::{Loader, Tree};
use roost::types::{Acl, Txn, TxnTime, ZnodePath};
use roost::{access, api, batch, codec, identity, raft, tls, types};

type Released<T> = Result<T, String>;
type ParseEntry<T> = fn(&List<'_>, &str, Option<&[u8]>) -> Released<T>;
type ReadInstance = fn(&Tree, &List<'_>, &ZnodePath, Option<&[u8]>, Health) -> Released<Effective>;
type Batch<T> = (TxnTime, Vec<T>);

#[test]
fn released_signatures_still_compile() {
    let _: fn(&[u8], usize) -> Released<u64> = codec::decode;
    let _: fn(&Bytes) -> Released<Batch<Bytes>> = batch::decode;
    let _: fn(&[u8]) -> Released<Txn> = batch::decode_txn;

    let _: fn(&str) -> Released<()> = access::check_name;
    let _: fn(&str) -> Released<Grantee> = Grantee::parse;
    let _: fn(&Grantee) -> Released<()> = Grantee::check;
    let _: fn(&str) -> Released<Right> = Right::parse;
    let _: fn(&str) -> Released<()> = identity::check_subject;
    let _: fn(&str) -> Released<SuperDigest> = SuperDigest::parse;
    let _: fn(&str) -> Released<Vec<Acl>> = types::parse_acl;
    let _: fn(&str) -> Released<Pattern> = Pattern::parse;
    let _: fn(&str) -> Released<String> = api::callable_host;

    let _: ParseEntry<Instance> = registry::instance;
    let _: ParseEntry<BTreeMap<String, String>> = registry::consumer;
    let _: fn(&str) -> Released<DubboRule> = registry::rule;
    let _: fn(Edition, &str) -> Released<DubboRule> = registry::rule_by;
    let _: fn(&'static str, &str, u16) -> Released<Instance> =
        |layout, host, port| Instance::at(layout, host, port);
    let _: ReadInstance = Tree::instance;

    let _: fn(&mut Loader, &[u8]) -> Released<()> = Loader::push;
    let _: fn(Loader) -> Released<Tree> = Loader::finish;
    let _: fn(&mut Reader, &[u8]) -> Released<Vec<Part>> = Reader::push;
    let _: fn(&Reader) -> Released<()> = Reader::finish;
    let _: fn(&mut Restorer, &[u8]) -> Released<()> = Restorer::push;
    let _: fn(Restorer) -> Released<(Head, Tree)> = Restorer::finish;
    let _: fn(&[Recipient]) -> Released<Encryptor> = Encryptor::new;
    let _: fn(&mut Decryptor, &[u8]) -> Released<Vec<u8>> = Decryptor::push;
    let _: fn(Decryptor) -> Released<Vec<u8>> = Decryptor::finish;

    let _: fn(&Bytes) -> Released<Batch<Txn>> = raft::read_batch;
    let _: fn(&LogEntry) -> Released<(u64, Content)> = raft::inspect_entry;
    let _: fn(&Recovered) -> Released<Option<u64>> = raft::inspect_committed;
    let _: fn(&Node) -> Released<()> = Node::readiness;
    let _: fn(&Node) -> Released<()> = Node::readiness_to_show;

    let _: fn(&'static str, usize) -> Released<Threads> = Threads::start;
    let _: fn(&Path) -> Released<Vec<String>> = tls::names_in;
    let _: fn(&str) -> Released<String> = tls::check_name;
    let _: fn(Files, Vec<String>, bool) -> Released<()> = tls::check;
    let _: fn(Files) -> Released<Arc<Tls>> = Tls::start;
    let _: fn(&TlsFiles) -> Released<Connector> = Connector::new;
    let _: fn(u32, u64) -> Released<Issued> = Authority::create;
    let _: fn(&str, &str) -> Released<Authority> = Authority::read;
    let _: fn(&Authority, Subject<'_>, u32, u64) -> Released<Issued> = Authority::issue;
    let _ = released_async_signatures;
}

/// Is never called. The type of an async function cannot be written as a function pointer.
async fn released_async_signatures(connector: Connector, tls: Tls, socket: fn() -> TcpStream) {
    let _: Released<Box<dyn Duplex>> = connector.connect(socket(), "").await;
    let _: Released<Box<dyn Duplex>> = connector.connect_for(&[], socket(), "").await;
    let _: Released<_> = tls.call_node("", socket()).await;
}
