#!/usr/bin/env bash
# Prints the path of the program `roost` of a released commit, for the tests of upgrades. The first call builds it; later
# ones find it in the user's cache directory.
#
#     scripts/released.sh [COMMIT]        the latest release unless another is named
#
# It reuses the dependencies that the tests were compiled with, as far as the release has the same ones.
set -euo pipefail
cd "$(dirname "$0")/.."
commit="${1:-$(awk 'END { print $2 }' tests/released/versions.txt)}"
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

    # A copy, so that this build leaves nothing in the checkout's target directory. Cargo's lock is held only while copying.
    target="$home/target"
    compiled="${CARGO_TARGET_DIR:-target}/debug"
    mkdir -p "$target/debug/deps"
    if [ -d "$compiled/deps" ]; then
        {
            flock 7
            cp -a "$compiled/.fingerprint" "$compiled/build" "$target/debug/"
            find "$compiled/deps" \( -name 'lib*' -o -name '*.d' \) ! -name '*roost*' -exec cp -a -t "$target/debug/deps" {} +
        } 7>>"$compiled/.cargo-lock"
    fi

    git archive "$commit" | tar -x -C "$source"
    # The release's binary gets a name of its own, so that it cannot be mistaken for today's.
    sed -i -e '/^\[\[bin\]\]/,/^$/s/^name = "roost"$/name = "roost-released"/' -e '/^default-run = /d' "$source/Cargo.toml"

    # Cargo reuses a dependency only if its profile and its features are the same. So the release gets today's profile, and
    # the example enables the features of the tests, as in dev.sh.
    sed -i '/^\[profile\.dev/,/^$/d' "$source/Cargo.toml"
    sed -n '/^\[profile\.dev/,/^$/p' Cargo.toml >>"$source/Cargo.toml"
    (cd "$source" && env -u RUSTC_BOOTSTRAP CARGO_INCREMENTAL=0 \
        cargo build --quiet --workspace --bin roost-released --example grpc --target-dir "$target") >&2
    # Whole or not at all.
    mv "$target/debug/roost-released" "$home/unfinished"
    mv "$home/unfinished" "$program"
fi
echo "$program"
