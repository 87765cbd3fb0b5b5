#!/usr/bin/env bash
# Records the log of a released feature level in tests/released, with the digests that the release
# itself computes for it. An existing log is kept, and only its digests are computed again.
#
#   scripts/record-log.sh COMMIT LEVEL
set -euo pipefail
cd "$(dirname "$0")/.."

if [ $# -ne 2 ]; then
  echo "usage: scripts/record-log.sh COMMIT LEVEL" >&2
  exit 2
fi
commit=$1
level=$2
stem=tests/released/$commit

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
git archive "$commit" | tar -xm -C "$work"

if [ ! -e "$stem.log.gz" ]; then
  ROOST_LOG_LEVEL=$level ROOST_LOG_FILE=$work/log cargo test --workspace --test model a_generated_log
  gzip -9n <"$work/log" >"$stem.log.gz"
fi

# Add the replayer to the release as a binary. Without features, only the pure layers are compiled.
mkdir -p "$work/src/bin/replay"
cp tests/model/released_logs/replay.rs "$work/src/bin/replay/"
cat >"$work/src/bin/replay/main.rs" <<'RUST'
//! Prints the checkpoints of the log on standard input.

mod replay;

fn main() {
    let log = std::fs::read("/dev/stdin").unwrap();
    for line in replay::checkpoints(&mut roost::tree::Tree::new(), &log) {
        println!("{line}");
    }
}
RUST

# Behave like the shipped binary. In version 0.5, a counter that is not replicated can wrap around.
export CARGO_PROFILE_DEV_OVERFLOW_CHECKS=false CARGO_PROFILE_DEV_DEBUG_ASSERTIONS=false
gzip -dc "$stem.log.gz" |
  cargo run --quiet --locked --no-default-features --bin replay --manifest-path "$work/Cargo.toml" \
    --target-dir "${CARGO_TARGET_DIR:-target}/released-logs" >"$work/digests"
mv "$work/digests" "$stem.digests.txt"
