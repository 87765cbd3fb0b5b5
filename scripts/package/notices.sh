#!/usr/bin/env bash
# Writes the license notices of everything that is compiled into the binary to a directory.
#
#     scripts/package/notices.sh DIR
set -euo pipefail
mkdir -p "$1"
out=$(realpath "$1")
cd "$(dirname "$0")/../.."

# Someone who has updated a dependency in their own clone still gets a package. The gate and the
# release workflow treat this as an error.
scripts/package/update-notices.sh --check || echo "package: using the tracked license notices as they are" >&2

# The web console's libraries are embedded in the binary, but Cargo does not know them.
print_console_library() {
    local name=$1 license=$2
    printf '\n======== %s, in the web console ========\n\n' "$name"
    cat "src/protocols/http/console/web/lib/$license"
}

{
    cat packaging/notices/THIRD-PARTY-NOTICES.txt
    print_console_library lit-html LICENSE
    print_console_library js-yaml js-yaml.LICENSE
    print_console_library prism-code-editor prism-code-editor/LICENSE
} >"$out/THIRD-PARTY-NOTICES.txt"

# rustup installs this file, but the toolchain of a distribution may not.
standard_library=$(rustc --print sysroot)/share/doc/rust/COPYRIGHT-library.html
if [ -e "$standard_library" ]; then
    install --mode=644 "$standard_library" "$out/RUST-NOTICES.html"
else
    echo "package: this toolchain has no license notices for Rust's standard library, so they are left out" >&2
fi
