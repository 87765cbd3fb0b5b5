//! Keeps the mirrors of different sites from claiming each other's instances.

use serde_json::Value;

use crate::types::Data;

/// The metadata key with which `roost mirror` marks the instances that it registers. Its value
/// starts with the mirror's protocol and a hyphen.
const MIRROR_MARK: &str = "roost-mirror";

/// Prefixes the mark of a mirrored instance with `remote-`. Other registrations stay unchanged.
///
/// A mirror removes every instance that has its mark but no original, and ignores the marks of
/// other protocols. Without any mark, the instance could be copied back to its own registry.
pub(super) fn mark_as_remote(data: Data) -> Data {
    let rewrite = || {
        let text = std::str::from_utf8(&data).ok().filter(|text| text.contains(MIRROR_MARK))?;
        let mut json: Value = serde_json::from_str(text).ok()?;

        let mark = json.get_mut("metadata")?.get_mut(MIRROR_MARK)?;
        let remote_mark = format!("remote-{}", mark.as_str()?);
        *mark = Value::from(remote_mark);
        Some(Data::new(json.to_string().as_bytes()))
    };
    rewrite().unwrap_or(data)
}
