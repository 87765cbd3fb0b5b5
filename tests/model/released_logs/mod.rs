//! Replays a recorded log for each released feature level, and compares the outcome with what the
//! release itself has computed. `tests/released/README.md` explains how the logs are made.

mod generator;
mod replay;
mod samples;
mod scenarios;
#[path = "../../released/versions.rs"]
mod versions;

use std::io::Read;
use std::{env, fs};

use flate2::read::GzDecoder;
use roost::codec;
use roost::tree::Tree;
use roost::types::{FEATURE_LEVEL_MAX, FeatureLevel};

use versions::Release;

#[test]
fn every_released_level_has_the_digests_of_its_release() {
    for Release { commit, level, .. } in Release::all() {
        let stem = format!("{}/tests/released/{commit}", env!("CARGO_MANIFEST_DIR"));
        let expected = fs::read_to_string(format!("{stem}.digests.txt")).unwrap();
        let compressed = fs::read(format!("{stem}.log.gz")).unwrap();
        let mut log = Vec::new();
        GzDecoder::new(&compressed[..]).read_to_end(&mut log).unwrap();

        let mut tree = Tree::new();
        let actual = replay::checkpoints(&mut tree, &log);

        for (actual, expected) in actual.iter().zip(expected.lines()) {
            assert_eq!(actual, expected, "this version would diverge from a node of {commit}");
        }
        assert_eq!(actual.len(), expected.lines().count());
        assert_eq!(tree.feature_level(), level);
    }
}

/// `scripts/record-log.sh` also runs this test, to get the log for a new release.
#[test]
fn a_generated_log_replays_to_the_same_state() {
    let level: FeatureLevel =
        env::var("ROOST_LOG_LEVEL").map_or(FEATURE_LEVEL_MAX, |level| level.parse().unwrap());
    let generator = scenarios::generate(level, u64::from(level));
    let log = codec::encode(&generator.log);

    let mut tree = Tree::new();
    replay::checkpoints(&mut tree, &log);
    assert_eq!(tree.recomputed_digest(), generator.tree.digest());

    if let Ok(path) = env::var("ROOST_LOG_FILE") {
        fs::write(path, log).unwrap();
    }
}
