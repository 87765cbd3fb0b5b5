#!/usr/bin/env bash
# Copies the files that Git tracks, with their uncommitted edits, to a new directory. Packages are
# built from such a copy, because the commands of the manual leave keys and passwords in a clone.
#
#     scripts/package/copy-source.sh DIR
set -euo pipefail
copy=$(realpath --canonicalize-missing "$1")
cd "$(dirname "$0")/../.."

# The top level of the repository. scripts/package-test/contents.sh keeps this list complete.
TOP_LEVEL=(
    .cargo .ci .github .gitignore ARCHITECTURE.md CHANGELOG.md CONTRIBUTING.md Cargo.lock Cargo.toml LICENSE README.md
    benchmarks clients clippy.toml config deny.toml docs examples jepsen-like packaging replaced rustfmt.toml scripts src tests
)

list_clone() {
    # The tests run as root, and the clone may belong to another user.
    git -c safe.directory="$(pwd -P)" ls-files -z -- . ':!fuzz' | while IFS= read -r -d '' file; do
        if [ -e "$file" ]; then printf '%s\0' "$file"; fi
    done
}

# An unpacked archive does not record which files it came with. This leaves out build products and
# everything new at the top level, which is where the commands of the manual write.
list_archive() {
    find "${TOP_LEVEL[@]}" -type d ! -path '*/src/target' \
        \( -name target -o -name build -o -name node_modules -o -name __pycache__ -o -name '*.egg-info' -o -samefile "$copy" \) \
        -prune -o -type f -print0
}

mkdir "$copy"
list=list_clone
if [ ! -e .git ]; then
    list=list_archive
    echo "package: this is not a Git clone, so files that were added to the source directories are packaged too" >&2

    # The files next to a key hold secrets too, so it is not enough to leave out the key.
    secrets=$(list_archive | tr '\0' '\n' | sed -nE '\,^tests/released/,d; \,(\.key|/login)$,p')
    if [ -n "$secrets" ]; then
        printf 'package: move these secrets, and the files that belong to them, out of the source:\n%s\n' "$secrets" >&2
        exit 1
    fi
fi

$list | tar --create --null --no-recursion --mode=u+w,go=u-w --files-from=- |
    tar --extract --no-same-owner --same-permissions --directory="$copy"
