//! What happens to every request before its handler runs: limits, authentication, the checks of
//! its origin, and the parsing of its parameters and body. Start with `front`.

mod authenticate;
pub(crate) mod caching;
pub(crate) mod context;
pub(crate) mod create_only;
pub(crate) mod extract;
pub(crate) mod fields;
pub(crate) mod front;
pub(crate) mod guards;
pub(crate) mod layer;
pub(crate) mod login_expiry;
pub(crate) mod origin;
pub(crate) mod read;
pub(crate) mod route;
pub(crate) mod syntax;
