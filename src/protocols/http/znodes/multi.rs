use serde::Deserialize;
use utoipa::ToSchema;

use roost_core::api::{AclRule, Encoding, Mode, MultiDone, MultiResult};
use roost_core::limits::MULTI_OPS_MAX;
use roost_core::types::{Code, Op, Reply, ZnodePath};

use crate::http::dto::{CreateOptions, acl_from_rules, decode_data};
use crate::http::{BodyRequest, HttpResult, IfNoneMatch, ServiceError, answer};
use crate::http_server::hold_unread;
use crate::services::write;

/// The usual length of a result with a stat, apart from its path, in bytes.
const RESULT_BYTES: usize = 256;
/// A response of up to this many bytes needs no reservation.
const SMALL_RESPONSE_BYTES_MAX: usize = 4 << 10;

#[derive(Debug, Deserialize, ToSchema)]
#[schema(as = Multi)]
pub(crate) struct MultiBody {
    /// The ops to apply, in order.
    ops: Vec<OpBody>,
}

/// One operation in a multi transaction.
#[derive(Debug, Deserialize, ToSchema)]
#[schema(as = Op)]
#[serde(tag = "op", rename_all = "snake_case", try_from = "AnyOp")]
pub(crate) enum OpBody {
    /// Creates a znode.
    Create {
        /// The path of the znode. For a sequential znode, the prefix of its path.
        path: String,
        /// The data. If omitted, the znode has null data.
        data: Option<String>,
        /// The encoding of `data`. Default: `utf8`.
        #[serde(default)]
        encoding: Encoding,
        /// The znode's lifetime. Default: `persistent`.
        #[serde(default)]
        mode: Mode,
        /// Append a ten-digit sequence number to the name, higher than that of any earlier child.
        #[serde(default)]
        sequential: bool,
        /// For mode `ttl`: delete the znode if it has no children and has not been modified for
        /// this many ms.
        ttl_ms: Option<u64>,
        /// The ACL. Default: everyone has all permissions.
        acl: Option<Vec<AclRule>>,
    },
    /// Replaces the data of a znode.
    Set {
        /// The path of the znode.
        path: String,
        /// The new data. If omitted, the data is set to null.
        data: Option<String>,
        /// The encoding of `data`. Default: `utf8`.
        #[serde(default)]
        encoding: Encoding,
        /// Fail unless the znode has this version.
        version: Option<i32>,
    },
    /// Deletes a znode.
    Delete {
        /// The path of the znode.
        path: String,
        /// Fail unless the znode has this version.
        version: Option<i32>,
    },
    /// Checks that a znode exists, and optionally checks its version.
    Check {
        /// The path of the znode.
        path: String,
        /// The expected version. If omitted, any version matches.
        version: Option<i32>,
    },
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
enum OpKind {
    Create,
    Set,
    Delete,
    Check,
}

/// The union of the fields of all ops. Serde would parse an internally tagged enum strictly, and
/// reject numbers written as strings.
#[derive(Deserialize)]
struct AnyOp {
    op: OpKind,
    path: String,
    data: Option<String>,
    encoding: Option<Encoding>,
    mode: Option<Mode>,
    sequential: Option<bool>,
    ttl_ms: Option<u64>,
    acl: Option<Vec<AclRule>>,
    version: Option<i32>,
}

impl TryFrom<AnyOp> for OpBody {
    type Error = String;

    fn try_from(any: AnyOp) -> Result<OpBody, String> {
        let AnyOp { op, path, data, encoding, mode, sequential, ttl_ms, acl, version } = any;

        // Reject fields that belong to a different kind of op.
        let is_create = matches!(op, OpKind::Create);
        let has_data = is_create || matches!(op, OpKind::Set);
        let misplaced = [
            ("version", is_create && version.is_some()),
            ("data", !has_data && data.is_some()),
            ("encoding", !has_data && encoding.is_some()),
            ("mode", !is_create && mode.is_some()),
            ("sequential", !is_create && sequential.is_some()),
            ("ttl_ms", !is_create && ttl_ms.is_some()),
            ("acl", !is_create && acl.is_some()),
        ];
        if let Some((field, _)) = misplaced.iter().find(|(_, is_misplaced)| *is_misplaced) {
            let op = format!("{op:?}").to_lowercase();
            return Err(format!("the {op} op does not accept the field {field}"));
        }

        let encoding = encoding.unwrap_or_default();
        Ok(match op {
            OpKind::Create => {
                let mode = mode.unwrap_or_default();
                let sequential = sequential.unwrap_or_default();
                OpBody::Create { path, data, encoding, mode, sequential, ttl_ms, acl }
            }
            OpKind::Set => OpBody::Set { path, data, encoding, version },
            OpKind::Delete => OpBody::Delete { path, version },
            OpKind::Check => OpBody::Check { path, version },
        })
    }
}

impl OpBody {
    /// Estimates the length of this op's result in the response.
    fn result_bytes(&self) -> usize {
        match self {
            OpBody::Create { path, .. } => RESULT_BYTES + path.len(),
            OpBody::Set { .. } => RESULT_BYTES,
            OpBody::Delete { .. } | OpBody::Check { .. } => "{},".len(),
        }
    }

    fn into_op(self, has_session: bool) -> Result<Op, ServiceError> {
        Ok(match self {
            OpBody::Create { path, data, encoding, mode, sequential, ttl_ms, acl } => {
                let acl = acl.map(acl_from_rules).transpose()?.unwrap_or_default();
                let options = CreateOptions { mode, sequential, ttl_ms, has_session };
                options.into_op(&path, decode_data(data, encoding)?, acl)?
            }
            OpBody::Set { path, data, encoding, version } => Op::SetData {
                path: ZnodePath::parse(&path)?,
                data: decode_data(data, encoding)?,
                version,
            },
            OpBody::Delete { path, version } => {
                Op::Delete { path: ZnodePath::parse(&path)?, version }
            }
            OpBody::Check { path, version } => {
                Op::Check { path: ZnodePath::parse(&path)?, version }
            }
        })
    }
}

fn to_multi_result(reply: &Reply) -> MultiResult {
    match reply {
        Reply::Created { path, stat } => {
            MultiResult { path: Some(path.to_string()), stat: Some(stat.into()) }
        }
        Reply::DataSet { stat } | Reply::AclSet { stat } => {
            MultiResult { path: None, stat: Some(stat.into()) }
        }
        _ => MultiResult::default(),
    }
}

/// Applies several ops atomically: either all succeed, or none does.
#[utoipa::path(post, path = "/v1/multi", tag = "znodes", request_body = MultiBody,
    params(("If-None-Match" = Option<String>, Header, description = "`*`: succeed only if no op changes or deletes a znode")),
    responses((status = 200, description = "All ops succeeded", body = MultiDone)))]
pub(crate) async fn multi(
    if_none_match: IfNoneMatch,
    BodyRequest { server, caller, body }: BodyRequest<MultiBody>,
) -> HttpResult {
    let changes_znode = |op: &OpBody| matches!(op, OpBody::Set { .. } | OpBody::Delete { .. });
    if if_none_match.has_wildcard()
        && let Some(index) = body.ops.iter().position(changes_znode)
    {
        let message = "If-None-Match: * only allows the ops create and check";
        return Err(ServiceError::with_message(Code::BadVersion, message).with_index(index));
    }

    if !server.node().local().allows_multi_of(body.ops.len()) {
        return Err(ServiceError::bad_arguments(format!(
            "a multi with more than {MULTI_OPS_MAX} ops requires roost 0.10.0 on every member"
        )));
    }

    // A 429 invites a retry, so a response that does not fit must be refused before the write.
    let response_bytes: usize = body.ops.iter().map(OpBody::result_bytes).sum();
    let _unread = (response_bytes > SMALL_RESPONSE_BYTES_MAX)
        .then(|| hold_unread(server.node(), caller.client_network(), response_bytes))
        .transpose()?;

    let has_session = !caller.session.is_none();
    let ops = body.ops.into_iter().enumerate();
    let ops = ops.map(|(index, op)| op.into_op(has_session).map_err(|err| err.with_index(index)));
    let op = Op::Multi(ops.collect::<Result<_, _>>()?);

    match write::submit(server.node(), caller, op).await? {
        (Reply::Multi(replies), zxid) => {
            let results = replies.iter().map(to_multi_result).collect();
            drop(replies);
            answer::ok(zxid, &MultiDone { results, zxid: zxid.0 })
        }
        (_, zxid) => Err(write::idempotency_key_mismatch(zxid)),
    }
}

#[cfg(test)]
mod tests {
    use roost_core::types::{CreateMode, Data};

    use super::*;
    use crate::http::request::extract::{deserialize_body, parse_body};

    fn ops(json: &str) -> Result<Vec<Op>, ServiceError> {
        let body: MultiBody = deserialize_body(parse_body(json.as_bytes(), false)?)?;
        body.ops.into_iter().map(|op| op.into_op(false)).collect()
    }

    #[test]
    fn the_documented_body_becomes_the_ops() {
        let json = r#"{"ops":[
            {"op":"create","path":"/a/b","data":"AAE=","encoding":"base64","sequential":true},
            {"op":"set","path":"/a","data":null,"version":"3"},
            {"op":"delete","path":"/c","version":-1},
            {"op":"check","path":"/d"}]}"#;
        let path = |text| ZnodePath::parse(text).unwrap();

        assert_eq!(
            ops(json).unwrap(),
            [
                Op::Create {
                    parent: path("/a"),
                    name: "b".into(),
                    data: Some(Data::new(&[0, 1])),
                    acl: Vec::new(),
                    mode: CreateMode::PersistentSequential,
                },
                Op::SetData { path: path("/a"), data: None, version: Some(3) },
                Op::Delete { path: path("/c"), version: Some(-1) },
                Op::Check { path: path("/d"), version: None },
            ]
        );
    }

    #[test]
    fn unknown_fields_and_ops_are_rejected_by_name() {
        for (json, code, word) in [
            (r#"{"ops":[],"atomic":true}"#, "bad_request", "atomic"),
            (r#"{"ops":[{"op":"set","path":"/a","dat":"x"}]}"#, "bad_request", "dat"),
            (r#"{"ops":[{"op":"rename","path":"/a"}]}"#, "bad_request", "rename"),
            (r#"{"ops":[{"op":"delete"}]}"#, "bad_request", "path"),
            (
                r#"{"ops":[{"op":"delete","path":"/a","mode":"ttl"}]}"#,
                "bad_request",
                "ops[0]: the delete op does not accept the field mode",
            ),
            (r#"{"ops":[{"op":"delete","path":"a"}]}"#, "bad_arguments", "slash"),
        ] {
            let err = ops(json).unwrap_err();
            assert_eq!(err.parts().1.code, code, "{json}");
            assert!(err.parts().1.message.contains(word), "{}", err.parts().1.message);
        }
    }
}
