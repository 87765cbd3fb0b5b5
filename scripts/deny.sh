#!/usr/bin/env bash
# Checks the licenses and sources of the Rust dependencies, and that none is banned. The rules are
# in deny.toml.
#
#     scripts/deny.sh
#
# If cargo-deny is not on the PATH, the first run installs it from conda-forge into the target
# directory, which is much faster than compiling it.
set -euo pipefail
cd "$(dirname "$0")/.."

tools=${CARGO_TARGET_DIR:-target}/deny
PATH=$PATH:$tools/bin

if ! command -v cargo-deny >/dev/null; then
    if ! command -v micromamba >/dev/null; then
        echo "deny: skipped, because neither cargo-deny nor micromamba is installed"
        exit 0
    fi
    micromamba create --yes --quiet --prefix "$(realpath --canonicalize-missing "$tools")" \
        --override-channels --channel conda-forge cargo-deny=0.19.0
fi

cargo-deny --locked check licenses bans sources
