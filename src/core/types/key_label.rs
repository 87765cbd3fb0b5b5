//! Labels, which name keys wherever people would otherwise have to read or type their znodes.
//!
//! | label | znode |
//! |---|---|
//! | `consul:app/port` | `/consul/kv/app/=port` |
//! | `consul:app/` | `/consul/kv/app`, the folder of the keys that start with `app/` |
//! | `etcd:/config/db` | `/etcd/^/config/=db` |
//! | `nacos:GROUP/app.yaml` | `/nacos/GROUP/app.yaml` |
//! | `nacos/dev:GROUP/app.yaml` | `/ns/dev/nacos/GROUP/app.yaml` |
//!
//! A path starts with a slash and a label never does, so the two cannot be confused.

use super::key::directory_path;
use super::{CONSUL_KEYS, KEYS, PathError, ZnodePath};

/// Splits a label into its store, including any namespace, and its key.
fn split_label(text: &str) -> Option<(&str, &str)> {
    let (store, key) = text.split_once(':')?;
    let is_store = matches!(store, "consul" | "etcd" | "nacos") || store.starts_with("nacos/");
    is_store.then_some((store, key))
}

/// Returns whether `text` starts like a label, such as `consul:app/port`.
pub fn is_key_label(text: &str) -> bool {
    split_label(text).is_some()
}

/// Parses either a znode path, or a label such as `consul:app/port`.
pub fn parse_path_or_label(text: &str) -> Result<ZnodePath, PathError> {
    let Some((store, key)) = split_label(text) else { return ZnodePath::parse(text) };
    let is_folder = key.is_empty() || key.ends_with('/');

    match store {
        "consul" if is_folder => ZnodePath::consul_folder(key),
        "consul" => ZnodePath::from_consul_key(key),
        "etcd" if is_folder => ZnodePath::parse(&directory_path(KEYS, key.as_bytes())),
        "etcd" => ZnodePath::from_key(key.as_bytes()),
        _ => nacos_path(store.strip_prefix("nacos/"), key),
    }
}

fn nacos_path(namespace: Option<&str>, key: &str) -> Result<ZnodePath, PathError> {
    let root = match namespace {
        None | Some("public") => ZnodePath::parse("/nacos")?,
        Some(namespace) => ZnodePath::parse("/ns")?.child(namespace)?.child("nacos")?,
    };

    match key.split_once('/') {
        Some((group, "")) => root.child(group),
        Some((group, data_id)) => root.child(group)?.child(data_id),
        None if key.is_empty() => Ok(root),
        None => Err(PathError {
            reason: format!("{key:?} is not a Nacos key: expected GROUP/DATA_ID or GROUP/"),
        }),
    }
}

/// Returns the label of the key or the folder of keys at `path`.
///
/// Returns `None` for any other znode, and for the rare key that no label stands for: one that is
/// not UTF-8, or that ends with a slash.
pub fn key_label(path: &str) -> Option<String> {
    let label = if path.starts_with(CONSUL_KEYS) {
        format!("consul:{}", key_or_prefix(CONSUL_KEYS, path)?)
    } else if path.starts_with(KEYS) {
        format!("etcd:{}", key_or_prefix(KEYS, path)?)
    } else {
        nacos_label(path)?
    };

    // People paste labels into commands, where they must not name anything else.
    parse_path_or_label(&label).is_ok_and(|parsed| parsed.as_str() == path).then_some(label)
}

/// Returns the key at `path`, or else the prefix that the keys in that folder share.
fn key_or_prefix(root: &str, path: &str) -> Option<String> {
    if path == root {
        return Some(String::new());
    }

    // In a folder, the key with an empty last segment is equal to the prefix.
    let path = ZnodePath::parse(path).ok()?;
    let key = path.key_below(root).or_else(|| path.child("=").ok()?.key_below(root))?;
    String::from_utf8(key.to_vec()).ok()
}

fn nacos_label(path: &str) -> Option<String> {
    let (namespace, path) = match path.strip_prefix("/ns/") {
        Some(rest) => rest.split_at(rest.find('/')?),
        None => ("", path),
    };
    let key = path.strip_prefix("/nacos")?.trim_start_matches('/');

    let separator = if namespace.is_empty() { "" } else { "/" };
    let is_group = !key.is_empty() && !key.contains('/');
    Some(format!("nacos{separator}{namespace}:{key}{}", if is_group { "/" } else { "" }))
}

/// Returns the label for `path` if it has one, and otherwise `path` itself.
pub fn display_path(path: &str) -> String {
    key_label(path).unwrap_or_else(|| path.to_owned())
}

/// Translates a pattern of keys, such as `consul:app/**` or `consul:app/port`, into a pattern of
/// znodes. Any other text is returned as it is.
pub fn znode_pattern(text: &str) -> Result<String, PathError> {
    let Some((_, key)) = split_label(text) else { return Ok(text.to_owned()) };

    let last_segment = key.rsplit('/').next().unwrap_or(key);
    if last_segment != "**" && (last_segment.is_empty() || last_segment.contains('*')) {
        let folder = &text[..text.len() - last_segment.len()];
        let reason = format!("{text} must end with a key or with **, as in {folder}**");
        return Err(PathError { reason });
    }

    // The subtree of a single key holds its attributes.
    let root = parse_path_or_label(text.strip_suffix("**").unwrap_or(text))?;
    Ok(format!("{root}/**"))
}

/// Returns the pattern of keys that [`znode_pattern`] translates into `pattern`, if there is one.
pub fn key_pattern(pattern: &str) -> Option<String> {
    let label = key_label(pattern.strip_suffix("/**")?)?;
    let candidates = [format!("{label}**"), label];
    candidates.into_iter().find(|text| znode_pattern(text).is_ok_and(|parsed| parsed == pattern))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_and_paths_map_one_to_one() {
        for (label, path) in [
            ("consul:app/port", "/consul/kv/app/=port"),
            ("consul:odd/配置 🚀", "/consul/kv/odd/=配置 ^F0^9F^9A^80"),
            ("consul:app/", "/consul/kv/app"),
            ("consul:app//", "/consul/kv/app/^"),
            ("consul:", "/consul/kv"),
            ("etcd:/cfg/a:b", "/etcd/^/cfg/=a:b"),
            ("etcd:/", "/etcd/^"),
            ("nacos:G/app.yaml", "/nacos/G/app.yaml"),
            ("nacos/dev:G/", "/ns/dev/nacos/G"),
        ] {
            assert_eq!(parse_path_or_label(label).unwrap().as_str(), path);
            assert_eq!(key_label(path).as_deref(), Some(label));
        }
    }

    #[test]
    fn a_znode_gets_no_label_that_names_something_else() {
        for path in [
            "/config",
            "/consul/kv/app/=",
            "/consul/kv/app/=port/details",
            "/etcd/=^FF",
            "/etcdx/=a",
            "/nacosx/G",
            "/nacos/G/app.yaml/details",
            "/ns/public/nacos/G",
        ] {
            assert_eq!(key_label(path), None, "{path}");
        }
    }

    #[test]
    fn a_pattern_covers_a_folder_only_if_it_says_so() {
        for (keys, znodes) in [
            ("consul:**", "/consul/kv/**"),
            ("consul:*/port", "/consul/kv/*/=port/**"),
            ("etcd:/cfg/**", "/etcd/^/cfg/**"),
            ("nacos/dev:G/**", "/ns/dev/nacos/G/**"),
        ] {
            assert_eq!(znode_pattern(keys).unwrap(), znodes);
            assert_eq!(key_pattern(znodes).as_deref(), Some(keys));
        }

        for text in ["consul:", "consul:app/", "consul:app/*", "consul:app**", "nacos/:G/**"] {
            assert!(znode_pattern(text).is_err(), "{text}");
        }
    }
}
