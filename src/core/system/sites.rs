//! The records that the tree itself needs about other sites. [`crate::sites`] has the rest.

use percent_encoding::percent_decode_str;

use crate::types::{PathError, ZnodePath, escape_name};

/// The root of the records about sites.
pub const SITES: &str = "/roost/sites";

/// The parent of one record per linked site.
pub const LINKS: &str = "/roost/sites/links";

/// The parent of one record per linked site that holds the link's credentials. A site can import
/// only while it has such a record.
pub const LINK_SECRETS: &str = "/roost/access/sites";

/// The parent of one record per instance list whose local instances are out of service because
/// this site is evacuated.
pub const WITHDRAWN: &str = "/roost/sites/withdrawn";

/// The name under which an evacuation appears among the overrides of an instance.
pub const EVACUATION_OVERRIDE: &str = "roost-site-evacuation";

/// Returns the path of the record that withdraws the local instances of `list`. Fails if the path
/// would be too long.
pub fn withdrawal_path(list: &str) -> Result<ZnodePath, PathError> {
    ZnodePath::parse(&format!("{WITHDRAWN}/{}", escape_name(list)))
}

/// Returns the folder with one record per instance of `list` that stays in service while the list
/// is withdrawn. Fails if the path would be too long.
pub fn exemptions_path(list: &str) -> Result<ZnodePath, PathError> {
    ZnodePath::parse(&format!("{SITES}/exempt/{}", escape_name(list)))
}

/// Returns the list that the withdrawal at `record` refers to.
pub fn withdrawn_list(record: &ZnodePath) -> Option<ZnodePath> {
    ZnodePath::parse(&percent_decode_str(record.name()).decode_utf8().ok()?).ok()
}

/// Returns the namespace of `path` and the path within it. The default namespace is empty.
pub fn split_namespace(path: &str) -> (&str, &str) {
    match path.strip_prefix("/ns/") {
        Some(rest) => rest.split_at(rest.find('/').unwrap_or(rest.len())),
        None => ("", path),
    }
}

/// Returns the site whose copies would be stored at `path`: `east` for `/ns/dev@east/services`.
pub fn copy_site(path: &str) -> Option<&str> {
    let (namespace, _) = split_namespace(path);
    namespace.rsplit_once('@').map(|(_, site)| site)
}
