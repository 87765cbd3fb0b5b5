#!/usr/bin/env bash
# Writes the license notices of everything that is compiled into the binary to a directory.
#
#     scripts/package/notices.sh DIR
#
# `cargo tree` lists the crates and their licenses. The texts are the files that each crate ships,
# including those of the C code that it bundles.
set -euo pipefail
mkdir -p "$1"
out=$(realpath "$1")
cd "$(dirname "$0")/../.."
export LC_ALL=C

host=$(rustc --print host-tuple)
manifests=$(cargo metadata --locked --format-version 1 --filter-platform "$host" | grep -o '"manifest_path":"[^"]*' | cut -d'"' -f4)
declare -A directories
while IFS= read -r manifest; do
    directory=${manifest%/*}
    directories[${directory##*/}]=$directory
done <<<"$manifests"

# Prints the name, version and license of each dependency. roost's own crates have a path instead.
dependencies() {
    cargo tree --locked --color never --package roost --edges normal --prefix none --format '{p} {l}' |
        sed -E '\, \(/,d; s/ \((\*|proc-macro)\)//g; s/ v/ /' | sort --unique
}

print_notice() {
    local name=$1 version=$2 license=$3 files
    # `cargo vendor` omits the version from most directory names.
    cd "${directories[$name-$version]:-${directories[$name]}}"
    printf '\n======== %s %s (%s) ========\n\n' "$name" "$version" "$license"

    mapfile -t files < <(
        find . -type f -regextype posix-extended -iregex '.*/((un)?licen[cs]e|copying|copyright|notice).*' \
            ! -name '*.rs' -printf '%P\n' | sort
    )
    if [ ${#files[@]} -gt 0 ]; then
        tail --verbose --lines=+1 "${files[@]}"
    else
        echo "This crate ships no license file. The standard text of its license applies."
        awk '/^authors = / { inside = 1 } inside { print } inside && /\]$/ { exit }' Cargo.toml
    fi
}

{
    echo "roost is built from the following crates, without modifications. The source code of each is"
    echo "available from Cargo's public registry, under the name and version given here."
    dependencies | while read -r name version license; do
        print_notice "$name" "$version" "$license"
    done
} >"$out/THIRD-PARTY-NOTICES.txt"

# rustup installs this file, but the toolchain of a distribution may not.
standard_library=$(rustc --print sysroot)/share/doc/rust/COPYRIGHT-library.html
if [ -e "$standard_library" ]; then
    install --mode=644 "$standard_library" "$out/RUST-NOTICES.html"
else
    echo "package: this toolchain has no license notices for Rust's standard library, so they are left out" >&2
fi
