#!/usr/bin/env bash
# Prints the path of the program `roost` of a released commit, for the tests of upgrades. The first call builds it; later
# ones find it in the user's cache directory.
#
#     scripts/released.sh [COMMIT]        c0e616a unless another is named
#
# With CARGO_TARGET_DIR it shares the compiled dependencies that are there.
set -euo pipefail
cd "$(dirname "$0")/.."
commit="${1:-c0e616a}"
home="${XDG_CACHE_HOME:-$HOME/.cache}/roost/released/$commit"
program="$home/roost"
if [ ! -x "$program" ]; then
    if ! git cat-file -e "$commit^{commit}" 2>/dev/null; then
        echo "released: this clone lacks the commit $commit: run \`git fetch --unshallow\`, or clone with the whole history" >&2
        exit 1
    fi
    mkdir -p "$home"
    # If two runs start at the same time, the second one waits here, and then finds the program.
    exec 9>"$home/lock"
    flock 9
fi
if [ ! -x "$program" ]; then
    source="$home/source"
    rm -rf "$source"
    mkdir "$source"
    trap 'rm -rf "$source" "$home/target"' EXIT
    git archive "$commit" | tar -x -C "$source"
    # Under another name, since the target directory may hold the program of today.
    sed -i -e '/^\[\[bin\]\]/,/^$/s/^name = "roost"$/name = "roost-released"/' -e '/^default-run = /d' "$source/Cargo.toml"
    target="$(realpath -m "${CARGO_TARGET_DIR:-$home/target}")"
    # Optimization, debug information and incremental compilation all cost more time than they save in the tests.
    # Cargo ignores the packages that a release does not have.
    options=(--config 'profile.dev.opt-level=0' --config 'profile.dev.package.roost.opt-level=0')
    for package in roost roost-core roost-net roost-cluster roost-protocols roost-doors; do
        options+=(--config "profile.dev.package.$package.debug=false")
    done
    (cd "$source" && env -u RUSTC_BOOTSTRAP CARGO_INCREMENTAL=0 \
        cargo build --quiet --workspace --bin roost-released --target-dir "$target" "${options[@]}") >&2
    # Whole or not at all.
    mv "$target/debug/roost-released" "$home/unfinished"
    mv "$home/unfinished" "$program"
fi
echo "$program"
