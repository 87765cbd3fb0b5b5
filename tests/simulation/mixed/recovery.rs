//! Rounds in which a directory with data and a lock loses entries, and an operator recovers them.

use std::collections::BTreeMap;

use rand::Rng;
use roost::types::{Code, CreateMode, Reply, SessionId};
use roost_jepsen::check::recovery::Recovery;

use super::client::{
    Client, RequestError, claim_op, delete_op, delete_range_op, is_etcd, join, prefix_range, put_op,
};
use crate::ops::create_op;

/// The session must outlive the recovery, because only then could its lock come back.
const TIMEOUT_MS: u32 = 60_000;
const LOCK_VALUE: &str = "http://10.3.0.1:8080";

/// Runs rounds until the workload ends. A round in which a request fails is not recorded.
pub(super) async fn run(mut client: Client) {
    let mut number = 0;
    while !client.is_over() {
        number += 1;
        let root = if client.random.random_bool(0.5) { "/etcd/apps" } else { "/apps" };
        let uses_backup = client.random.random_bool(0.5);

        if let Ok(recovery) = run_round(&mut client, &format!("{root}/{number}"), uses_backup).await
        {
            client.history.borrow_mut().recoveries.push(recovery);
        }
        client.pause(200..800).await;
    }
}

async fn run_round(
    client: &mut Client,
    directory: &str,
    uses_backup: bool,
) -> Result<Recovery, RequestError> {
    let session = client.open(is_etcd(directory), TIMEOUT_MS).await?;
    let written = write_data(client, directory).await?;

    // Earlier holders have advanced the counter beyond the number of entries.
    for _ in 0..written.len() + 1 {
        let earlier = take_lock(client, directory, session).await?;
        client.write_in(session, delete_op(&earlier)).await?;
    }
    let lock = take_lock(client, directory, session).await?;

    let response = if uses_backup {
        let backup = client.read().await?;
        client.write_in(session, delete_op(&lock)).await?;
        for path in written.keys() {
            client.write(delete_op(path)).await?;
        }
        client.restore(&backup, directory).await?
    } else {
        delete_all(client, directory, &lock, &written).await?;

        // Lock recipes treat a missing entry as a successful release.
        match client.write_in(session, delete_op(&lock)).await {
            Ok(_) | Err(RequestError::Rejected(Code::NoNode)) => {}
            Err(err) => return Err(err),
        }
        client.undo(directory).await?
    };

    let mut refused = response["refused"].as_array().into_iter().flatten();
    if refused.any(|entry| entry["failed"] == true) {
        return Err(RequestError::Unknown(response.to_string()));
    }

    let mut found = BTreeMap::new();
    for (path, znode) in client.read().await?.descendants(directory) {
        let value = String::from_utf8_lossy(znode.bytes().unwrap_or_default());
        found.insert(path.to_string(), value.into_owned());
    }

    let mut sequence = None;
    if !is_etcd(directory) {
        let next = take_lock(client, directory, session).await?;
        sequence = Some((parse_sequence(&lock), parse_sequence(&next)));
    }

    let name = format!("{} {directory}", if uses_backup { "restore" } else { "undo" });
    Ok(Recovery { name, written, found, sequence })
}

/// Writes persistent entries, and returns their values by path.
async fn write_data(
    client: &mut Client,
    directory: &str,
) -> Result<BTreeMap<String, String>, RequestError> {
    let mut data = BTreeMap::from([(join(directory, "config"), directory.to_owned())]);
    if is_etcd(directory) {
        // This name looks like that of a sequential znode, but etcd has no such keys.
        data.insert(join(directory, "order-1700000000"), "paid".to_owned());
    } else {
        client.write(put_op(directory, "", SessionId::NONE)).await?;
    }

    for (path, value) in &data {
        client.write(put_op(path, value, SessionId::NONE)).await?;
    }
    Ok(data)
}

/// Takes the lock, and returns the path of its entry.
async fn take_lock(
    client: &mut Client,
    directory: &str,
    session: SessionId,
) -> Result<String, RequestError> {
    let path = join(directory, "lock-");
    let op = if is_etcd(directory) {
        claim_op(&path, LOCK_VALUE, session)
    } else {
        create_op(&path, LOCK_VALUE.as_bytes(), CreateMode::EphemeralSequential)
    };

    match client.write_in(session, op).await? {
        (_, Reply::Created { path, .. }) => Ok(path.to_string()),
        _ => Ok(path),
    }
}

/// Deletes a directory as `etcdctl del --prefix` or `roost rm -r` does.
async fn delete_all(
    client: &mut Client,
    directory: &str,
    lock: &str,
    data: &BTreeMap<String, String>,
) -> Result<(), RequestError> {
    if is_etcd(directory) {
        return client.write(delete_range_op(prefix_range(directory))).await.map(drop);
    }

    for path in data.keys().map(String::as_str).chain([lock, directory]) {
        client.write(delete_op(path)).await?;
    }
    Ok(())
}

fn parse_sequence(path: &str) -> u64 {
    let (_, digits) = path.rsplit_once('-').expect("the name starts with `lock-`");
    digits.parse().expect("the name ends with a number")
}
