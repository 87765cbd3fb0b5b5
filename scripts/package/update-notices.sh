#!/usr/bin/env bash
# Generates the license notices of the Rust dependencies with cargo-about. Run it after a change to
# Cargo.lock, and commit the result.
#
#     scripts/package/update-notices.sh            rewrites packaging/notices/THIRD-PARTY-NOTICES.txt
#     scripts/package/update-notices.sh --check    fails if that file lacks a dependency
#
# The file is tracked so that building a package needs neither cargo-about nor a network. If
# cargo-about is not on the PATH, the first update compiles it in the target directory.
set -euo pipefail
cd "$(dirname "$0")/../.."
export LC_ALL=C

NOTICES=packaging/notices/THIRD-PARTY-NOTICES.txt

# Prints the name and version of each crate in the binary. roost's own crates, which have a path,
# are left out.
list_dependencies() {
    cargo tree --locked --color never --package roost --edges normal --prefix none --target={x86_64,aarch64}-unknown-linux-gnu |
        awk 'NF && !/ \(\// { print $1, substr($2, 2) }' | sort --unique
}

check() {
    local file=$1 dependencies missing
    if ! dependencies=$(list_dependencies); then
        echo "notices: Cargo cannot list the dependencies, so the notices were not checked" >&2
        exit 1
    fi

    missing=$(comm -23 - <(sed -n 's/^Crate: //p' "$file" | sort --unique) <<<"$dependencies")
    if [ -n "$missing" ]; then
        printf 'notices: %s lacks these crates; run scripts/package/update-notices.sh:\n%s\n' "$file" "$missing" >&2
        exit 1
    fi
}

update() {
    local tools=${CARGO_TARGET_DIR:-target}/about
    PATH=$PATH:$tools/bin
    command -v cargo-about >/dev/null || cargo install --locked --features cli --root "$tools" cargo-about@0.9.3

    scratch=$(mktemp -d)
    trap 'rm -rf "$scratch"' EXIT

    # With --frozen, the result depends only on the files of the crates, not on their repositories.
    # A warning counts as an error, because cargo-about skips a clarification that is out of date.
    cargo fetch --locked
    if ! cargo-about generate --frozen --fail --config packaging/notices/about.toml packaging/notices/about.hbs \
        >"$scratch/notices" 2>"$scratch/log" || [ -s "$scratch/log" ]; then
        cat "$scratch/log" >&2
        echo "notices: $NOTICES is unchanged; check packaging/notices/about.toml" >&2
        exit 1
    fi

    check "$scratch/notices"
    sed 's/[[:space:]]*$//' "$scratch/notices" >"$NOTICES"
}

case $* in
"") update ;;
--check) check "$NOTICES" ;;
*)
    echo "notices: unknown argument '$*'; see the beginning of scripts/package/update-notices.sh" >&2
    exit 2
    ;;
esac
