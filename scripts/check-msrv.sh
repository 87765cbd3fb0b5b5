#!/usr/bin/env bash
# Builds the workspace and its tests with the minimum supported Rust version, which is `rust-version`
# in Cargo.toml. No test is run. Arguments go to `cargo test`.
#
# The first run installs that toolchain from conda-forge into the target directory, for which it needs
# micromamba.
set -euo pipefail
cd "$(dirname "$0")/.."

version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
work=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}")
toolchain=$work/rust-$version

if [ ! -x "$toolchain/bin/cargo" ]; then
    micromamba create --yes --quiet --prefix "$toolchain" --override-channels --channel conda-forge "rust=$version"
fi

export PATH=$toolchain/bin:$PATH CARGO_TARGET_DIR=$work/msrv CARGO_INCREMENTAL=0
rustc --version
cargo test --locked --workspace --no-run "$@"
