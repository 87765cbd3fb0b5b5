#!/usr/bin/env bash
# Builds roost without optimization, and starts a local cluster. Arguments go to `roost dev`.
#
# `cargo run -- dev` does the same, but the tests would then compile most dependencies again, because
# they enable more features. Selecting the whole workspace and an example makes Cargo enable those
# features now.
set -euo pipefail
cd "$(dirname "$0")/.."

cargo build --workspace --bin roost --example grpc
# Old versions of Bash, as on macOS, can treat an empty "$@" as an unset variable.
exec "${CARGO_TARGET_DIR:-target}/debug/roost" dev ${1+"$@"}
