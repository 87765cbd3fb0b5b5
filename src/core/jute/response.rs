#![allow(missing_docs, reason = "ZooKeeper's names say it")]

use super::ops::{Item, Ops, ops};
use super::wire::record;
use super::{DecodeError, Jute, Reader, Writer, errors, opcodes};
use crate::types::{Acl, Code, Data, Stat};

/// The opcode that marks an error among the results of a multi.
const ERROR: i32 = -1;

record! {
    pub struct PathStat {
        pub path: String,
        pub stat: Stat,
    }

    pub struct DataStat {
        pub data: Option<Data>,
        pub stat: Stat,
    }

    pub struct AclStat {
        pub acl: Vec<Acl>,
        pub stat: Stat,
    }

    pub struct NamesStat {
        /// The names of the children, in no particular order.
        pub names: Vec<String>,
        pub stat: Stat,
    }

    /// An identity in a form that is safe to display.
    pub struct ClientInfo {
        pub scheme: String,
        /// The user's name, without any secret part.
        pub user: String,
    }
}

ops! {
    /// The result of one op of a multi.
    pub enum OpResult {
        /// The result of `Create`, with the actual path.
        opcodes::CREATE => Created(String),
        /// The result of the other create ops.
        opcodes::CREATE2 => Created2(PathStat),
        opcodes::DELETE => Deleted,
        opcodes::SET_DATA => DataSet(Stat),
        opcodes::CHECK => Checked,
        opcodes::GET_DATA => Data(DataStat),
        opcodes::GET_CHILDREN => Children(Vec<String>),
        /// This op or another one in the multi failed. The code is as in
        /// [`ReplyHeader::err`](super::ReplyHeader), and is 0 for the ops before the one that
        /// failed.
        ERROR => Failed(i32),
    }
}

impl Item for OpResult {
    fn header_err(&self) -> i32 {
        match self {
            OpResult::Failed(err) => *err,
            _ => errors::OK,
        }
    }
}

/// The body of a reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    Empty,
    /// The reply to `Create` and `Sync`.
    Path(String),
    /// The reply to the other create ops.
    Created(PathStat),
    /// The reply to `Exists`, `SetData` and `SetAcl`.
    Stat(Stat),
    /// The reply to `GetData` and `Reconfig`.
    Data(DataStat),
    Acl(AclStat),
    /// The reply to `GetChildren` and `GetEphemerals`.
    Names(Vec<String>),
    NamesStat(NamesStat),
    /// The reply to `Multi` and `MultiRead`.
    Results(Ops<OpResult>),
    /// The reply to `GetAllChildrenNumber`, and to `AddWatch`, for which it is always 0.
    Number(i32),
    Token(Option<Data>),
    Identities(Vec<ClientInfo>),
}

impl Response {
    /// Returns the reply to a multi of `ops` ops in which the op at `index` failed with `code`.
    ///
    /// Every op is reported as failed, and the earlier ones have the code 0. The reply's header
    /// carries no error.
    pub fn failed_multi(ops: usize, index: usize, code: Code) -> Response {
        let err = |position: usize| match position.cmp(&index) {
            std::cmp::Ordering::Less => errors::OK,
            std::cmp::Ordering::Equal => code.number(),
            std::cmp::Ordering::Greater => Code::RuntimeInconsistency.number(),
        };
        Response::Results(Ops((0..ops).map(|position| OpResult::Failed(err(position))).collect()))
    }

    /// Encodes the reply's body, without the header.
    pub fn encode(&self, writer: &mut Writer<'_>) {
        match self {
            Response::Empty => {}
            Response::Path(path) => path.write(writer),
            Response::Created(created) => created.write(writer),
            Response::Stat(stat) => stat.write(writer),
            Response::Data(data) => data.write(writer),
            Response::Acl(acl) => acl.write(writer),
            Response::Names(names) => names.write(writer),
            Response::NamesStat(names) => names.write(writer),
            Response::Results(results) => results.write(writer),
            Response::Number(number) => number.write(writer),
            Response::Token(token) => token.write(writer),
            Response::Identities(identities) => identities.write(writer),
        }
    }

    /// Decodes the reply to a request with `opcode` from `body`, the bytes after a header whose
    /// `err` is 0.
    pub fn decode(opcode: i32, body: &[u8]) -> Result<Response, DecodeError> {
        #[allow(clippy::wildcard_imports, reason = "all of them, at once")]
        use opcodes::*;

        let mut reader = Reader::new(body);
        Ok(match opcode {
            CREATE | SYNC => Response::Path(reader.read()?),
            CREATE2 | CREATE_CONTAINER | CREATE_TTL => Response::Created(reader.read()?),
            EXISTS | SET_DATA | SET_ACL => Response::Stat(reader.read()?),
            GET_DATA | RECONFIG => Response::Data(reader.read()?),
            GET_ACL => Response::Acl(reader.read()?),
            GET_CHILDREN | GET_EPHEMERALS => Response::Names(reader.read()?),
            GET_CHILDREN2 => Response::NamesStat(reader.read()?),
            MULTI | MULTI_READ => Response::Results(reader.read()?),
            GET_ALL_CHILDREN_NUMBER | ADD_WATCH => Response::Number(reader.read()?),
            SASL => Response::Token(reader.read()?),
            WHO_AM_I => Response::Identities(reader.read()?),
            DELETE | CHECK | PING | CHECK_WATCHES | REMOVE_WATCHES | DELETE_CONTAINER | AUTH
            | SET_WATCHES | SET_WATCHES2 | CLOSE_SESSION => Response::Empty,
            _ => return Err(DecodeError::UnknownOp(opcode)),
        })
    }
}
