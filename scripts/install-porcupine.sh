#!/usr/bin/env bash
# Builds target/porcupine, with which the chaos suite then checks its histories a second time. It needs Go 1.23 or
# later, and prefers the one that scripts/clients/install.sh installs.
set -euo pipefail
cd "$(dirname "$0")/.."

target=$(realpath --canonicalize-missing --no-symlinks "${CARGO_TARGET_DIR:-target}")
PATH=$target/clients/go/bin:$PATH
command -v go >/dev/null || { echo "install-porcupine: Go is not installed" >&2; exit 2; }

CGO_ENABLED=0 go build -C jepsen-like/porcupine -buildvcs=false -o "$target/porcupine"
