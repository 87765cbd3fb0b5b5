//! Batches reads and writes into multi requests, which are much cheaper for a server than
//! individual requests.

use std::slice;

use roost_core::jute::{OpResult, Ops, PathWatch, ReadOp, Request, Response, WriteOp};

use super::side::{Connection, ZkResult};
use super::{Result, unexpected_response};

const OPS_MAX: usize = 500;
/// The maximum size of a batch of writes. Servers accept 1 MB per request by default.
const WRITE_BYTES_MAX: usize = 400_000;

/// Reads the data of the znodes at `paths`. Each result is what an individual request would have
/// returned.
pub(super) async fn read_data(
    connection: &Connection,
    paths: Vec<String>,
) -> Result<Vec<ZkResult>> {
    let read = |path: &String| ReadOp::GetData(PathWatch { path: path.clone(), watch: false });
    let groups = paths.chunks(OPS_MAX);
    let requests =
        groups.clone().map(|group| Request::MultiRead(Ops(group.iter().map(read).collect())));

    let mut responses = Vec::with_capacity(paths.len());
    for (group, response) in groups.zip(connection.send_all(requests.collect()).await?) {
        let Ok(Response::Results(Ops(results))) = response else {
            // The combined response may be too large, so fall back to individual reads.
            let single = group.iter().map(|path| Request::Read(read(path)));
            responses.extend(connection.send_all(single.collect()).await?);
            continue;
        };

        if results.len() != group.len() {
            return Err(unexpected_response());
        }
        responses.extend(results.into_iter().map(|result| match result {
            OpResult::Data(data) => Ok(Response::Data(data)),
            OpResult::Failed(code) => Err(code),
            _ => Ok(Response::Empty),
        }));
    }
    Ok(responses)
}

/// Executes the writes in order. Returns one result per request, with the error code if it was
/// rejected.
pub(super) async fn write(
    connection: &Connection,
    requests: Vec<Request>,
) -> Result<Vec<Result<(), i32>>> {
    let groups = split_into_batches(requests);
    let sent = groups.iter().map(|group| match &group[..] {
        [single] => single.clone(),
        group => Request::Multi(Ops(group.iter().flat_map(write_ops).cloned().collect())),
    });
    let responses = connection.send_all(sent.collect()).await?;

    let mut results = Vec::new();
    for (group, response) in groups.into_iter().zip(responses) {
        let result = outcome(response);
        if result.is_ok() || group.len() == 1 {
            results.extend(group.iter().map(|_| result));
        } else {
            // One rejected write rolled back the whole batch, so retry them individually.
            results.extend(connection.send_all(group).await?.into_iter().map(outcome));
        }
    }
    Ok(results)
}

/// Returns the write ops of `request`, or nothing if it cannot be part of a multi.
fn write_ops(request: &Request) -> &[WriteOp] {
    match request {
        Request::Write(op) => slice::from_ref(op),
        Request::Multi(Ops(ops)) => ops,
        _ => &[],
    }
}

/// Splits `requests` into batches that each fit into one multi.
fn split_into_batches(requests: Vec<Request>) -> Vec<Vec<Request>> {
    let mut groups: Vec<Vec<Request>> = Vec::new();
    let mut count = 0;
    let mut bytes = 0;
    for request in requests {
        let request_ops = write_ops(&request).len();
        let request_bytes = size(&request);
        count += request_ops;
        bytes += request_bytes;

        match groups.last_mut() {
            Some(group) if bytes < WRITE_BYTES_MAX && count <= OPS_MAX => group.push(request),
            _ => {
                groups.push(vec![request]);
                count = request_ops;
                bytes = request_bytes;
            }
        }
    }
    groups
}

/// Estimates the size of `request` within a multi, in bytes. A request that cannot be batched
/// counts as a full batch, so it is sent alone.
pub(super) fn size(request: &Request) -> usize {
    match write_ops(request) {
        [] => WRITE_BYTES_MAX,
        ops => ops.iter().map(size_of_op).sum(),
    }
}

fn size_of_op(op: &WriteOp) -> usize {
    let (path, data) = match op {
        WriteOp::Create(create) | WriteOp::Create2(create) | WriteOp::CreateContainer(create) => {
            (&create.path, &create.data)
        }
        WriteOp::CreateTtl(ttl) => (&ttl.create.path, &ttl.create.data),
        WriteOp::SetData(set) => (&set.path, &set.data),
        WriteOp::Delete(other) | WriteOp::Check(other) => (&other.path, &None),
    };
    path.len() + data.as_ref().map_or(0, |data| data.len()) + 100
}

/// Returns whether a write succeeded. On failure, returns the error code, which for a multi is that
/// of the rejected op.
pub(super) fn outcome(response: ZkResult) -> Result<(), i32> {
    let Response::Results(Ops(results)) = response? else { return Ok(()) };
    let code = results.iter().find_map(|result| match result {
        // The ops before the rejected one report code 0.
        OpResult::Failed(code) if *code != 0 => Some(*code),
        _ => None,
    });
    code.map_or(Ok(()), Err)
}

#[cfg(test)]
mod tests {
    use roost_core::jute::{PathVersion, SetAcl};

    use super::*;

    #[test]
    fn each_batch_fits_into_one_multi() {
        let delete = |length: usize| {
            let path = "x".repeat(length);
            Request::Write(WriteOp::Delete(PathVersion { path, version: -1 }))
        };
        let acl = Request::SetAcl(SetAcl { path: String::new(), acl: Vec::new(), version: -1 });

        let requests = vec![delete(1), delete(1), acl, delete(1), delete(300_000), delete(200_000)];
        let sizes: Vec<usize> = split_into_batches(requests).iter().map(Vec::len).collect();
        assert_eq!(sizes, [2, 1, 2, 1]);

        let many = (0..=OPS_MAX).map(|_| delete(1)).collect();
        assert_eq!(split_into_batches(many).len(), 2);
    }
}
