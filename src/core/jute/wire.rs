//! Jute's primitive types, and the macro that declares records.

use super::DecodeError;
use crate::types::{Data, SessionId, Stat, Zxid};

/// A cursor over the bytes of one frame. It copies bytes only for values that own them.
#[derive(Clone, Debug)]
pub struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    /// Creates a reader at the start of `bytes`.
    pub fn new(bytes: &'a [u8]) -> Reader<'a> {
        Reader { rest: bytes }
    }

    /// Returns the bytes that have not been read yet.
    pub fn rest(&self) -> &'a [u8] {
        self.rest
    }

    /// Reads the next value.
    pub fn read<T: Jute>(&mut self) -> Result<T, DecodeError> {
        T::read(self)
    }

    /// Consumes the next `count` bytes.
    fn take(&mut self, count: usize) -> Result<&'a [u8], DecodeError> {
        let (taken, rest) = self.rest.split_at_checked(count).ok_or(DecodeError::Short)?;
        self.rest = rest;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let (taken, rest) = self.rest.split_first_chunk::<N>().ok_or(DecodeError::Short)?;
        self.rest = rest;
        Ok(*taken)
    }

    /// Reads a length prefix. Returns `None` for null, which is encoded as -1.
    fn length(&mut self) -> Result<Option<usize>, DecodeError> {
        match i32::read(self)? {
            -1 => Ok(None),
            length => Ok(Some(usize::try_from(length).map_err(|_| DecodeError::Length(length))?)),
        }
    }

    /// Reads a length-prefixed buffer or string. Returns `None` for null.
    pub fn bytes(&mut self) -> Result<Option<&'a [u8]>, DecodeError> {
        self.length()?.map(|length| self.take(length)).transpose()
    }
}

/// Appends encoded values to a buffer. Writing cannot fail, because the frame size limit is far
/// below the 2 GiB that a length prefix can express.
#[derive(Debug)]
pub struct Writer<'a> {
    out: &'a mut Vec<u8>,
}

impl<'a> Writer<'a> {
    /// Creates a writer that appends to `out`.
    pub fn new(out: &'a mut Vec<u8>) -> Writer<'a> {
        Writer { out }
    }

    /// Writes a length-prefixed buffer or string. `None` is written as null.
    pub fn bytes(&mut self, bytes: Option<&[u8]>) {
        match bytes {
            Some(bytes) => {
                self.length(bytes.len());
                self.out.extend_from_slice(bytes);
            }
            None => (-1).write(self),
        }
    }

    /// Writes `bytes` verbatim, for example a record that has already been encoded.
    pub fn raw(&mut self, bytes: &[u8]) {
        self.out.extend_from_slice(bytes);
    }

    /// Writes the length prefix of a list. The caller must write the items next.
    pub fn length(&mut self, length: usize) {
        i32::try_from(length).expect("a frame is shorter than 2 GiB").write(self);
    }
}

/// A value with a jute encoding.
pub trait Jute: Sized {
    /// Reads a value. After an error, the reader's position is somewhere inside the value.
    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError>;
    /// Writes the value.
    fn write(&self, writer: &mut Writer<'_>);
}

impl Jute for bool {
    fn read(reader: &mut Reader<'_>) -> Result<bool, DecodeError> {
        Ok(reader.array::<1>()? != [0])
    }

    fn write(&self, writer: &mut Writer<'_>) {
        writer.out.push(u8::from(*self));
    }
}

/// An optional flag at the end of a record. It is `None` if an older client has omitted it.
impl Jute for Option<bool> {
    fn read(reader: &mut Reader<'_>) -> Result<Option<bool>, DecodeError> {
        if reader.rest.is_empty() { Ok(None) } else { reader.read().map(Some) }
    }

    fn write(&self, writer: &mut Writer<'_>) {
        if let Some(flag) = self {
            flag.write(writer);
        }
    }
}

/// Implements `Jute` for integer types. An unsigned integer is encoded as the signed integer with
/// the same bits.
macro_rules! numbers {
    ($($number:ty)+) => {$(
        impl Jute for $number {
            fn read(reader: &mut Reader<'_>) -> Result<$number, DecodeError> {
                Ok(<$number>::from_be_bytes(reader.array()?))
            }

            fn write(&self, writer: &mut Writer<'_>) {
                writer.out.extend_from_slice(&self.to_be_bytes());
            }
        }
    )+};
}
numbers!(i32 i64 u32 u64);

/// Implements `Jute` for structs by encoding the listed fields in order.
macro_rules! fields {
    ($($name:ident { $($field:tt),* $(,)? })*) => {$(
        impl $crate::jute::Jute for $name {
            fn read(
                reader: &mut $crate::jute::Reader<'_>,
            ) -> Result<$name, $crate::jute::DecodeError> {
                Ok($name { $($field: reader.read()?,)* })
            }

            fn write(&self, writer: &mut $crate::jute::Writer<'_>) {
                $(self.$field.write(writer);)*
            }
        }
    )*};
}
fields! {
    Zxid { 0 }
    SessionId { 0 }
    Stat {
        czxid, mzxid, ctime_ms, mtime_ms, version, cversion, aversion,
        ephemeral_owner, data_length, num_children, pzxid,
    }
}

impl Jute for Option<Data> {
    fn read(reader: &mut Reader<'_>) -> Result<Option<Data>, DecodeError> {
        Ok(reader.bytes()?.map(Data::new))
    }

    fn write(&self, writer: &mut Writer<'_>) {
        writer.bytes(self.as_deref());
    }
}

/// A UTF-8 string, where null is read as an empty string.
///
/// Java's encoding of characters above U+FFFF is not valid UTF-8 and is rejected here. No path may
/// contain such characters anyway.
impl Jute for String {
    fn read(reader: &mut Reader<'_>) -> Result<String, DecodeError> {
        Ok(<Option<String>>::read(reader)?.unwrap_or_default())
    }

    fn write(&self, writer: &mut Writer<'_>) {
        writer.bytes(Some(self.as_bytes()));
    }
}

/// Like `String`, but distinguishes null from an empty string.
impl Jute for Option<String> {
    fn read(reader: &mut Reader<'_>) -> Result<Option<String>, DecodeError> {
        let Some(bytes) = reader.bytes()? else { return Ok(None) };
        let text = std::str::from_utf8(bytes).map_err(|_| DecodeError::NotText)?;
        Ok(Some(text.to_owned()))
    }

    fn write(&self, writer: &mut Writer<'_>) {
        writer.bytes(self.as_deref().map(str::as_bytes));
    }
}

/// A list, where null is read as an empty list. The length prefix is untrusted, so the vector grows
/// only as items are actually read.
impl<T: Jute> Jute for Vec<T> {
    fn read(reader: &mut Reader<'_>) -> Result<Vec<T>, DecodeError> {
        let count = reader.length()?.unwrap_or(0);
        let mut items = Vec::new();
        for _ in 0..count {
            items.push(reader.read()?);
        }
        Ok(items)
    }

    fn write(&self, writer: &mut Writer<'_>) {
        writer.length(self.len());
        for item in self {
            item.write(writer);
        }
    }
}

/// Declares structs whose jute encoding is their fields in declaration order.
macro_rules! record {
    ($($(#[$meta:meta])* $vis:vis struct $name:ident {
        $($(#[$field_meta:meta])* pub $field:ident: $kind:ty,)*
    })*) => {$(
        $(#[$meta])*
        #[derive(Clone, Debug, PartialEq, Eq)]
        $vis struct $name {
            $($(#[$field_meta])* pub $field: $kind,)*
        }

        $crate::jute::wire::fields! { $name { $($field),* } }
    )*};
}
pub(super) use fields;
pub(super) use record;
