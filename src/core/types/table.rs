//! Macros used throughout roost: `table!` for enums with associated data, `ensure!` for validation,
//! and `opaque!` for a `Debug` that hides the contents.

/// Declares an enum in which every variant has an associated value, such as a name or a number,
/// along with a method that returns the value.
///
/// The value is written next to its variant, so it cannot be forgotten. The generated constant
/// `ALL` lists the variants in declaration order.
#[macro_export]
macro_rules! table {
    (
        $(#[$about:meta])*
        $vis:vis enum $Type:ident { $($(#[$doc:meta])* $Value:ident = $fact:expr,)* }

        $(#[$how:meta])*
        $fact_vis:vis fn $fact_of:ident(self) -> $Fact:ty;
    ) => {
        $(#[$about])*
        $vis enum $Type { $($(#[$doc])* $Value,)* }

        impl $Type {
            /// All variants, in declaration order.
            $vis const ALL: [$Type; [$($Type::$Value),*].len()] = [$($Type::$Value),*];

            $(#[$how])*
            $fact_vis fn $fact_of(self) -> $Fact {
                match self { $($Type::$Value => $fact,)* }
            }
        }
    };
}

/// Returns early with a formatted error message if the condition is false.
#[macro_export]
macro_rules! ensure {
    ($holds:expr, $($text:tt)+) => {
        if !$holds {
            return Err(format!($($text)+));
        }
    };
}

/// Implements `Debug` to print only the type's name. Use it for types that contain secrets or have
/// nothing useful to show.
#[macro_export]
macro_rules! opaque {
    ($Type:ident) => {
        impl std::fmt::Debug for $Type {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(stringify!($Type))
            }
        }
    };
}

pub use {ensure, opaque, table};
