use std::fmt;

use crate::types::Code;

/// The reason why a message cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DecodeError {
    /// The input ends in the middle of a value.
    Short,
    /// A length is negative, but is not the null marker -1.
    Length(i32),
    /// A frame's length is negative or exceeds the limit.
    FrameLength(i32),
    /// A string is not valid UTF-8.
    NotText,
    /// The opcode of a request is unknown.
    UnknownOp(i32),
    /// The opcode is not allowed in this kind of multi.
    NotInMulti(i32),
    /// The event type is unknown.
    UnknownEvent(i32),
}

impl DecodeError {
    /// Returns the error code with which the server responds to an undecodable request. After
    /// [`Code::Unimplemented`], the server also closes the connection, as ZooKeeper does.
    pub fn code(self) -> Code {
        match self {
            DecodeError::NotText => Code::BadArguments,
            DecodeError::UnknownOp(_) => Code::Unimplemented,
            _ => Code::MarshallingError,
        }
    }
}

impl fmt::Display for DecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DecodeError::Short => f.write_str("the input ends in the middle of a value"),
            DecodeError::Length(length) => write!(f, "{length} is not a valid length"),
            DecodeError::FrameLength(length) => write!(f, "invalid frame length of {length} bytes"),
            DecodeError::NotText => f.write_str("a string is not valid UTF-8"),
            DecodeError::UnknownOp(opcode) => write!(f, "unknown opcode {opcode}"),
            DecodeError::NotInMulti(opcode) => {
                write!(f, "opcode {opcode} is not allowed in this kind of multi")
            }
            DecodeError::UnknownEvent(number) => write!(f, "unknown event number {number}"),
        }
    }
}

impl std::error::Error for DecodeError {}

/// Values of a reply's `err` field that are not a [`Code`], because they come from the protocol
/// handler instead of the tree.
///
/// They follow ZooKeeper's `KeeperException.Code`. Java clients throw an exception for unknown
/// values, so the server sends no others.
pub mod errors {
    /// The request succeeded.
    pub const OK: i32 = 0;
    /// An internal server error occurred.
    pub const SYSTEM_ERROR: i32 = -1;
    /// The new configuration would have no quorum.
    pub const NEW_CONFIG_NO_QUORUM: i32 = -13;
    /// The watch does not exist.
    pub const NO_WATCHER: i32 = -121;
    /// Reconfiguration is disabled.
    pub const RECONFIG_DISABLED: i32 = -123;
}
