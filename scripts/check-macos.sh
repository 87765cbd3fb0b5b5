#!/usr/bin/env bash
# Type-checks the workspace and its tests for macOS, on Linux. Nothing is linked or run. Arguments go
# to `cargo check`.
#
# The first run installs a Rust toolchain from conda-forge into the target directory, for which it
# needs micromamba.
set -euo pipefail
cd "$(dirname "$0")/.."

version=1.94
platform=aarch64-apple-darwin
work=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}")
toolchain=$work/rust-$version

if [ ! -d "$toolchain/lib/rustlib/$platform" ]; then
    micromamba create --yes --quiet --prefix "$toolchain" --override-channels --channel conda-forge \
        "rust=$version" "rust-std-$platform=$version"
fi

# Some dependencies compile C code, which would need Apple's SDK. A check does not use the result.
export CC_aarch64_apple_darwin=true AR_aarch64_apple_darwin=true
export PATH=$toolchain/bin:$PATH CARGO_TARGET_DIR=$work/macos
cargo check --locked --keep-going --workspace --all-targets --target "$platform" "$@"
