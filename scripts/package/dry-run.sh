#!/usr/bin/env bash
# Runs the steps of the release workflow for this machine's architecture, and uploads nothing.
#
#     scripts/package/dry-run.sh [--program FILE]
#
# With --program, it packages that binary instead of building one, and leaves out the image, whose
# build needs Docker and compiles the server.
set -euo pipefail
cd "$(dirname "$0")/../.."

image=(image)
if [ "${1:-}" = --program ]; then
    echo "dry-run: the image is skipped"
    image=()
fi
command -v helm >/dev/null || PATH=$PATH:$(scripts/install-kubernetes.sh)

packages=$(mktemp -d)
trap 'rm -rf "$packages"' EXIT

scripts/package/update-notices.sh --check
scripts/package.sh "$@" --out "$packages" deb tar crate sdk wheel npm chart "${image[@]}"
tar --directory="$packages" --strip-components=1 --wildcards -xzf "$packages"/roost-*-linux-*.tar.gz '*/bin/roost'
scripts/package-test/contents.sh "$packages/bin/roost" deb tar crate sdk wheel npm chart
scripts/package-test/release.sh "$packages"
scripts/package/publish.sh --dry-run "$packages" sdk wheel npm "${image[@]}" chart github
