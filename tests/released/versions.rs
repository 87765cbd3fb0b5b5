//! The releases that `versions.txt` lists.

#![allow(dead_code, reason = "each test binary uses only a part")]

use roost::types::FeatureLevel;

#[derive(Clone, Copy)]
pub(crate) struct Release {
    pub(crate) version: &'static str,
    pub(crate) commit: &'static str,
    pub(crate) level: FeatureLevel,
    /// What the release's own `roost dump` prints about the tree in its data directory.
    pub(crate) state: &'static str,
}

impl Release {
    /// Returns all releases, oldest first.
    pub(crate) fn all() -> Vec<Release> {
        let lines = include_str!("versions.txt").lines();
        lines.filter(|line| !line.starts_with('#')).map(Release::parse).collect()
    }

    /// Returns the release `version` and all later ones.
    pub(crate) fn since(version: &str) -> Vec<Release> {
        let mut all = Release::all();
        let first = all.iter().position(|release| release.version == version);
        all.split_off(first.expect("the version is released"))
    }

    pub(crate) fn latest() -> Release {
        Release::all().pop().unwrap()
    }

    fn parse(line: &'static str) -> Release {
        let [version, commit, level, state] = line.splitn(4, ' ').collect::<Vec<_>>()[..] else {
            panic!("versions.txt has an invalid line: {line:?}");
        };
        Release { version, commit, level: level.parse().unwrap(), state }
    }
}
