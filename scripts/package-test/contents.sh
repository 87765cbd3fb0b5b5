#!/usr/bin/env bash
# Checks that packages contain no untracked file and no relative link, and that those with a binary
# carry the notices of its dependencies.
#
#     scripts/package-test/contents.sh PROGRAM KIND...
#
# The kinds are those of scripts/package.sh.
set -euo pipefail
roost=$(realpath "$1")
cd "$(dirname "$0")/../.."

fail() {
    echo "package-test: $*" >&2
    exit 1
}

checkout=${ROOST_CHECKOUT:-$PWD}
if [ ! -e "$checkout/.git" ]; then
    echo "package-test: not a Git clone: the test of the packages' contents is skipped"
    exit
fi
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT

"$checkout/scripts/package/copy-source.sh" "$dir/clone"
cd "$dir/clone"
git init --quiet
git add --force --intent-to-add .

# What the manual leaves in a clone, and files that each packaging tool would pick up.
"$roost" prepare roost-1 roost-2 roost-3 >/dev/null
cp -r cluster untracked-cluster
for file in untracked.txt config/untracked.key clients/python/src/roost/untracked.py clients/javascript/untracked.js \
    src/client/untracked.key packaging/helm/roost/untracked.key; do
    cp cluster/ca.key "$file"
done
secret=$(sed -n 3p cluster/ca.key)

scripts/package.sh --program "$roost" --out "$dir/packages" "${@:2}" >/dev/null

check_notices() {
    local notices=$1/THIRD-PARTY-NOTICES.txt expected license

    # openraft ships no license file. The last two are the authors of C code that crates bundle.
    for expected in '^Crate: imbl ' '^Mozilla Public License' 'Copyright.*Tokio Contributors' '^Crate: openraft ' \
        'Copyright.*Daan Leijen' 'Copyright.*fiat-crypto'; do
        grep -q "$expected" "$notices" || fail "$notices lacks '$expected'"
    done
    ! grep -q '^Crate: proptest ' "$notices" || fail "$notices lists a crate that only tests use"

    while IFS= read -r license; do
        ! grep -qvxFf "$notices" "$license" || fail "$notices lacks the text of $license"
    done < <(find src/protocols -name '*LICENSE')
}

check_library() {
    [ -n "$(find "$1" -name LICENSE)" ] || fail "$1 has no license"
    ! grep -rP --include=README.md --include=METADATA '\]\((?!#|https?://)' "$1" || fail "$1 has relative links"
}

for package in "$dir"/packages/*; do
    unpacked=$package.unpacked
    mkdir "$unpacked"
    case $package in
    *.deb) dpkg-deb --extract "$package" "$unpacked" ;;
    *.whl) python3 -m zipfile --extract "$package" "$unpacked" ;;
    *) tar --directory="$unpacked" -xzf "$package" ;;
    esac

    ! grep -rlF -e "$secret" "$unpacked" || fail "${package##*/} contains a private key"
    case ${package##*/} in
    *.deb | *-linux-*) check_notices "$unpacked"/*/share/doc/roost ;;
    roost[-_][a-z]*) check_library "$unpacked" ;;
    esac
done

# Without Git, a key among the sources is an error, and the top level is ignored.
scripts/package/copy-source.sh "$dir/from-clone"
rm -rf .git
! scripts/package/copy-source.sh "$dir/refused" 2>"$dir/error" || fail "a key in an unpacked archive is packaged"
grep -qx config/untracked.key "$dir/error" || fail "the error does not name the key: $(cat "$dir/error")"

find . -mindepth 2 -name 'untracked.*' -delete
scripts/package/copy-source.sh "$dir/from-archive" 2>"$dir/error" || fail "$(cat "$dir/error")"
diff --recursive --brief "$dir/from-clone" "$dir/from-archive" ||
    fail "scripts/package/copy-source.sh takes other files from an archive than from a clone"

echo "package-test: only tracked files are in: ${*:2}"
