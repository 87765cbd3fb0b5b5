//! The old names in [`crate::server`], which re-exports them.

use std::path::{Path, PathBuf};

use roost_protocols::config::Config;

pub use roost_cluster::node::StartError as Ended;

pub use crate::server::local_endpoint as endpoint_of;

#[doc(hidden)]
#[deprecated(since = "0.5.0", note = "use `Config::load`")]
pub fn data_dir_of(config: &Path) -> Option<PathBuf> {
    Some(Config::load(config).ok()?.node.data_dir)
}
