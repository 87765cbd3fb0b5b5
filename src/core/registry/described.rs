//! The optional fields of an instance, shared by every type that describes one: the registration
//! request, the data stored in the tree, and the responses.
//!
//! To add a field:
//!
//! 1. Add it to the list in this file, which covers registrations, the HTTP API and the SDK.
//! 2. Parse it in `src/core/registry/parse/` for each framework that supports it.
//! 3. Give it a value in `tests/blackbox/fields.rs`. That test reports the protocols that do not
//!    expose the field. For each one, either map the field or record that the protocol has no
//!    equivalent.
//!
//! Older nodes preserve the field without interpreting it, so the tree's rules may only depend on
//! it behind a new feature level.

/// Invokes a macro with the given tokens, followed by the optional instance fields. This is the
/// single definition of those fields.
#[doc(hidden)]
#[macro_export]
macro_rules! with_optional_fields {
    ($macro:ident! $given:tt) => {
        $macro! { $given
            /// The instance's group within the service.
            group: String,
            /// The revision of the metadata shared by the service's instances.
            metadata_revision: String,
            /// If set, the instance stays registered when its session times out. It is marked as
            /// dead, and removed after this many additional ms without a heartbeat. Requires a
            /// dedicated session. By default, the registration is removed when its session expires.
            removed_after_ms: u64,
        }
    };
}

/// Defines a struct that describes an instance, appending the optional fields to the struct's own.
macro_rules! describes_instance {
    ({ $(#[$about:meta])* pub struct $name:ident { $($own:tt)* } } $($(#[$meaning:meta])* $field:ident: $type:ty,)+) => {
        $(#[$about])*
        pub struct $name {
            $($own)*
            $($(#[$meaning])*
            #[serde(default, skip_serializing_if = "Option::is_none")]
            pub $field: Option<$type>,)+
        }
    };
    ($($definition:tt)*) => {
        $crate::with_optional_fields! { describes_instance! { $($definition)* } }
    };
}

/// Moves the optional fields from one instance struct to another.
#[doc(hidden)]
#[cfg(feature = "server")]
#[macro_export]
macro_rules! move_optional_fields {
    ({ $from:ident $to:ident } $($(#[$meaning:meta])* $field:ident: $type:ty,)+) => {
        $($to.$field = $from.$field;)+
    };
    ($from:ident => $to:ident) => {
        $crate::with_optional_fields! { move_optional_fields! { $from $to } }
    };
}

pub(crate) use describes_instance;
