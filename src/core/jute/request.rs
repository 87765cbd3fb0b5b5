#![allow(missing_docs, reason = "ZooKeeper's names say it")]

use super::ops::{Item, Ops, Tagged, ops};
use super::wire::record;
use super::{DecodeError, Reader, Writer};
use crate::types::{Acl, Data, Perms};

/// The request opcodes, from ZooKeeper's `ZooDefs.OpCode`.
pub mod opcodes {
    pub const CREATE: i32 = 1;
    pub const DELETE: i32 = 2;
    pub const EXISTS: i32 = 3;
    pub const GET_DATA: i32 = 4;
    pub const SET_DATA: i32 = 5;
    pub const GET_ACL: i32 = 6;
    pub const SET_ACL: i32 = 7;
    pub const GET_CHILDREN: i32 = 8;
    pub const SYNC: i32 = 9;
    pub const PING: i32 = 11;
    pub const GET_CHILDREN2: i32 = 12;
    pub const CHECK: i32 = 13;
    pub const MULTI: i32 = 14;
    pub const CREATE2: i32 = 15;
    pub const RECONFIG: i32 = 16;
    pub const CHECK_WATCHES: i32 = 17;
    pub const REMOVE_WATCHES: i32 = 18;
    pub const CREATE_CONTAINER: i32 = 19;
    pub const DELETE_CONTAINER: i32 = 20;
    pub const CREATE_TTL: i32 = 21;
    pub const MULTI_READ: i32 = 22;
    pub const AUTH: i32 = 100;
    pub const SET_WATCHES: i32 = 101;
    pub const SASL: i32 = 102;
    pub const GET_EPHEMERALS: i32 = 103;
    pub const GET_ALL_CHILDREN_NUMBER: i32 = 104;
    pub const SET_WATCHES2: i32 = 105;
    pub const ADD_WATCH: i32 = 106;
    pub const WHO_AM_I: i32 = 107;
    pub const CLOSE_SESSION: i32 = -11;
}

record! {
    pub struct Create {
        /// The path to create. For a sequential znode, the server appends a number.
        pub path: String,
        pub data: Option<Data>,
        pub acl: Vec<Acl>,
        /// The create mode: 0 persistent, 1 ephemeral, 2 persistent sequential, 3 ephemeral
        /// sequential, 4 container, 5 TTL, 6 TTL sequential. Each opcode accepts only some of them.
        pub flags: i32,
    }

    pub struct CreateTtl {
        pub create: Create,
        pub ttl_ms: i64,
    }

    /// A path and its expected version.
    pub struct PathVersion {
        pub path: String,
        /// The expected data version, or -1 for any.
        pub version: i32,
    }

    pub struct SetData {
        pub path: String,
        pub data: Option<Data>,
        /// The expected data version, or -1 for any.
        pub version: i32,
    }

    pub struct SetAcl {
        pub path: String,
        pub acl: Vec<Acl>,
        /// The expected version of the access control list, or -1 for any.
        pub version: i32,
    }

    /// A path to read, with an optional watch.
    pub struct PathWatch {
        pub path: String,
        /// Whether to set a one-shot watch. Ignored in a multi.
        pub watch: bool,
    }

    /// Selects the watches to check or remove.
    pub struct WatcherKind {
        pub path: String,
        /// The watcher type: 1 children, 2 data, 3 any, 4 persistent, 5 persistent recursive.
        pub kind: i32,
    }

    pub struct AddWatch {
        pub path: String,
        /// 0 to watch only the znode itself, or 1 to also watch all of its descendants.
        pub mode: i32,
    }

    /// The watches that a client restores after reconnecting.
    pub struct SetWatches {
        /// The last zxid that the client has seen.
        pub relative_zxid: i64,
        /// The paths of data watches on existing znodes.
        pub data: Vec<String>,
        /// The paths of watches that wait for a znode to be created.
        pub exist: Vec<String>,
        pub child: Vec<String>,
    }

    /// Like `SetWatches`, plus persistent watches.
    pub struct SetWatches2 {
        pub one_shot: SetWatches,
        pub persistent: Vec<String>,
        /// The paths of persistent watches that also cover all descendants.
        pub persistent_recursive: Vec<String>,
    }

    pub struct Auth {
        /// Always 0.
        pub kind: i32,
        pub scheme: String,
        /// The credentials, in a format that depends on the scheme.
        pub auth: Option<Data>,
    }

    /// A membership change, given either incrementally or as a complete list.
    pub struct Reconfig {
        /// The server lines of the members to add.
        pub joining: Option<String>,
        /// The ids of the members to remove.
        pub leaving: Option<String>,
        /// The server lines of the complete new membership.
        pub new_members: Option<String>,
        /// The expected configuration version, or -1 for any.
        pub config_id: i64,
    }
}

ops! {
    /// A write request that can also be part of a multi.
    pub enum WriteOp {
        opcodes::CREATE => Create(Create),
        opcodes::CREATE2 => Create2(Create),
        opcodes::CREATE_CONTAINER => CreateContainer(Create),
        opcodes::CREATE_TTL => CreateTtl(CreateTtl),
        opcodes::DELETE => Delete(PathVersion),
        opcodes::SET_DATA => SetData(SetData),
        /// Fails unless the znode has the expected version. Valid only in a multi.
        opcodes::CHECK => Check(PathVersion),
    }
}

ops! {
    /// A read request that can also be part of a read-only multi.
    pub enum ReadOp {
        opcodes::GET_DATA => GetData(PathWatch),
        opcodes::GET_CHILDREN => GetChildren(PathWatch),
    }
}

impl Item for WriteOp {}

impl Item for ReadOp {}

impl Create {
    /// Builds a request for a znode with ZooKeeper's open ACL, which allows everything.
    pub fn open(path: &str, data: &[u8], flags: i32) -> Create {
        let data = Some(Data::new(data));
        let acl = vec![Acl::everyone(Perms::ALL)];
        Create { path: path.to_owned(), data, acl, flags }
    }
}

impl WriteOp {
    /// Builds a request that deletes a znode regardless of its version.
    pub fn delete(path: &str) -> WriteOp {
        WriteOp::Delete(PathVersion { path: path.to_owned(), version: -1 })
    }

    /// Builds a request that sets a znode's data if it has `version`, where -1 matches any version.
    pub fn set(path: &str, data: &[u8], version: i32) -> WriteOp {
        WriteOp::SetData(SetData { path: path.to_owned(), data: Some(Data::new(data)), version })
    }
}

impl ReadOp {
    /// Builds a request for a znode's data, without a watch.
    pub fn data(path: &str) -> ReadOp {
        ReadOp::GetData(PathWatch { path: path.to_owned(), watch: false })
    }

    /// Builds a request for the names of a znode's children, without a watch.
    pub fn children(path: &str) -> ReadOp {
        ReadOp::GetChildren(PathWatch { path: path.to_owned(), watch: false })
    }
}

ops! {
    pub enum Request {
        opcodes::EXISTS => Exists(PathWatch),
        opcodes::GET_CHILDREN2 => GetChildren2(PathWatch),
        opcodes::GET_ACL => GetAcl(String),
        opcodes::SET_ACL => SetAcl(SetAcl),
        /// Waits until the server has applied all earlier writes. The reply echoes the path.
        opcodes::SYNC => Sync(String),
        opcodes::PING => Ping,
        opcodes::MULTI => Multi(Ops<WriteOp>),
        /// Runs several reads against the same state.
        opcodes::MULTI_READ => MultiRead(Ops<ReadOp>),
        opcodes::RECONFIG => Reconfig(Reconfig),
        /// Checks whether a watch exists.
        opcodes::CHECK_WATCHES => CheckWatches(WatcherKind),
        opcodes::REMOVE_WATCHES => RemoveWatches(WatcherKind),
        /// Deletes an empty container. Only ZooKeeper's own servers send this.
        opcodes::DELETE_CONTAINER => DeleteContainer(String),
        /// Authenticates the client. Sent with [`xids::AUTH`](super::xids::AUTH).
        opcodes::AUTH => Auth(Auth),
        /// Restores watches after a reconnect. Sent with
        /// [`xids::SET_WATCHES`](super::xids::SET_WATCHES).
        opcodes::SET_WATCHES => SetWatches(SetWatches),
        /// Like `SetWatches`, including persistent watches.
        opcodes::SET_WATCHES2 => SetWatches2(SetWatches2),
        /// One step of a SASL exchange.
        opcodes::SASL => Sasl(Option<Data>),
        /// Lists the session's ephemeral znodes whose paths start with the given prefix.
        opcodes::GET_EPHEMERALS => GetEphemerals(String),
        /// Counts all descendants of a path.
        opcodes::GET_ALL_CHILDREN_NUMBER => GetAllChildrenNumber(String),
        opcodes::ADD_WATCH => AddWatch(AddWatch),
        /// Returns the identities that the client has authenticated as.
        opcodes::WHO_AM_I => WhoAmI,
        opcodes::CLOSE_SESSION => CloseSession,
        ;
        Write(WriteOp),
        Read(ReadOp),
    }
}

impl Request {
    /// Decodes a request with `opcode` from `body`, the bytes after its header. Ignores trailing
    /// bytes.
    pub fn decode(opcode: i32, body: &[u8]) -> Result<Request, DecodeError> {
        let mut reader = Reader::new(body);
        Request::read_body(opcode, &mut reader).unwrap_or(Err(DecodeError::UnknownOp(opcode)))
    }

    /// Returns the opcode for the request's header.
    pub fn opcode(&self) -> i32 {
        Tagged::opcode(self)
    }

    /// Encodes the request's body, without the header.
    pub fn encode(&self, writer: &mut Writer<'_>) {
        self.write_body(writer);
    }
}
