#!/usr/bin/env bash
# Builds roost with profile-guided optimization, and prints the path of the program.
#
# It builds an instrumented program, trains it with `roost bench`, and compiles again with the profile. That needs
# llvm-profdata in the LLVM version of rustc, either from `rustup component add llvm-tools` or on the PATH.
set -euo pipefail
cd "$(dirname "$0")/../.."

target=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}")
host=$(rustc --version --verbose | sed --quiet 's/^host: //p')
llvm_version=$(rustc --version --verbose | sed --quiet 's/^LLVM version: \([0-9]*\).*/\1/p')
PATH=$(rustc --print sysroot)/lib/rustlib/$host/bin:$PATH

# Another version of the tool may not understand the format of the profiles.
if [[ $(llvm-profdata merge --version 2>/dev/null) != *"LLVM version $llvm_version."* ]]; then
    echo "build-pgo: llvm-profdata $llvm_version is not installed, so run 'rustup component add llvm-tools'" >&2
    exit 1
fi

work=$target/pgo
program=$work/$host/dist/roost

# With an explicit target, Cargo does not pass the flag to build scripts and macros, which both builds therefore share.
build() { # FLAG
    CARGO_ENCODED_RUSTFLAGS=$1 cargo build --locked --profile dist --bin roost --target "$host" --target-dir "$work"
}

build "-Cprofile-generate=$work/raw"
rm -rf "$work/raw"
scripts/package/train.sh "$program" "$work/raw" >&2
llvm-profdata merge --output="$work/roost.profdata" "$work"/raw/*.profraw

build "-Cprofile-use=$work/roost.profdata"
echo "$program"
