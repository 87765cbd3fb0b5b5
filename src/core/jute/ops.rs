//! The ops and results of a multi. Each item has a header, and a final header marks the end of the
//! list.

use super::wire::record;
use super::{DecodeError, Jute, Reader, WriteOp, Writer};

/// The placeholder for an unused `opcode` or `err` in a multi header, such as in the final header.
const NONE: i32 = -1;

record! {
    /// The header of an item of a multi.
    struct MultiHeader {
        /// The type of the item.
        pub opcode: i32,
        /// Whether this header ends the list.
        pub done: bool,
        /// Always -1 in requests. In replies, 0 or an error code.
        pub err: i32,
    }
}

/// A value whose layout depends on the opcode that precedes it.
pub trait Tagged: Sized {
    /// Returns the opcode that identifies this value's variant.
    fn opcode(&self) -> i32;
    /// Reads the body for `opcode`. Returns `None` if this type has no variant with that opcode.
    fn read_body(opcode: i32, reader: &mut Reader<'_>) -> Option<Result<Self, DecodeError>>;
    /// Writes the body, without the opcode.
    fn write_body(&self, writer: &mut Writer<'_>);
}

/// An item of a multi.
pub trait Item: Tagged {
    /// Returns the `err` field for the item's header.
    fn header_err(&self) -> i32 {
        NONE
    }
}

/// The items of a multi, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ops<T>(pub Vec<T>);

impl Ops<WriteOp> {
    /// Counts the ops of an encoded multi up to the first invalid one, without keeping them in
    /// memory.
    pub fn count(reader: &mut Reader<'_>) -> usize {
        let mut count = 0;
        while let Ok(MultiHeader { opcode, done: false, .. }) = reader.read()
            && let Some(Ok(_)) = WriteOp::read_body(opcode, reader)
        {
            count += 1;
        }
        count
    }
}

impl<T: Item> Jute for Ops<T> {
    fn read(reader: &mut Reader<'_>) -> Result<Ops<T>, DecodeError> {
        let mut items = Vec::new();
        loop {
            let header: MultiHeader = reader.read()?;
            if header.done {
                return Ok(Ops(items));
            }
            let item = T::read_body(header.opcode, reader);
            items.push(item.ok_or(DecodeError::NotInMulti(header.opcode))??);
        }
    }

    fn write(&self, writer: &mut Writer<'_>) {
        for item in &self.0 {
            MultiHeader { opcode: item.opcode(), done: false, err: item.header_err() }
                .write(writer);
            item.write_body(writer);
        }
        MultiHeader { opcode: NONE, done: true, err: NONE }.write(writer);
    }
}

/// Declares a [`Tagged`] enum. Each variant has an opcode and usually a body, written as
/// `OPCODE => Variant(Body)`. Variants after a semicolon wrap other `Tagged` enums.
macro_rules! ops {
    ($(#[$meta:meta])* pub enum $name:ident {
        $($(#[$variant_meta:meta])* $opcode:path => $variant:ident $(($body:ty))?,)*
        $(; $($(#[$inner_meta:meta])* $outer:ident($inner:ty),)*)?
    }) => {
        $(#[$meta])*
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum $name {
            $($(#[$variant_meta])* $variant $(($body))?,)*
            $($($(#[$inner_meta])* $outer($inner),)*)?
        }

        impl $crate::jute::ops::Tagged for $name {
            fn opcode(&self) -> i32 {
                match self {
                    $($name::$variant $((ops!(@any $body)))? => $opcode,)*
                    $($($name::$outer(inner) => inner.opcode(),)*)?
                }
            }

            fn read_body(
                opcode: i32,
                reader: &mut $crate::jute::Reader<'_>,
            ) -> Option<Result<$name, $crate::jute::DecodeError>> {
                match opcode {
                    $($opcode => return Some(ops!(@read $name::$variant, reader $(, $body)?)),)*
                    _ => {}
                }
                $($(if let Some(inner) = <$inner>::read_body(opcode, reader) {
                    return Some(inner.map($name::$outer));
                })*)?
                None
            }

            fn write_body(&self, writer: &mut $crate::jute::Writer<'_>) {
                match self {
                    $($name::$variant $((ops!(@bind body $body)))? => {
                        ops!(@write writer $(, body $body)?);
                    })*
                    $($($name::$outer(inner) => inner.write_body(writer),)*)?
                }
            }
        }
    };
    (@any $body:ty) => { _ };
    (@bind $bound:ident $body:ty) => { $bound };
    (@read $made:path, $reader:ident) => { Ok($made) };
    (@read $made:path, $reader:ident, $body:ty) => { $reader.read::<$body>().map($made) };
    (@write $writer:ident) => {};
    (@write $writer:ident, $bound:ident $body:ty) => { <$body as $crate::jute::Jute>::write($bound, $writer) };
}
pub(super) use ops;
