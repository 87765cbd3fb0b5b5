#!/usr/bin/env bash
# Checks the Go files with gofmt and go vet.
set -euo pipefail
cd "$(dirname "$0")/../.."

# With the toolchain and the settings of scripts/clients/install.sh, the libraries are already compiled.
PATH=$(realpath --canonicalize-missing --no-symlinks "${CARGO_TARGET_DIR:-target}")/clients/go/bin:$PATH
. scripts/clients/go/settings.sh
command -v go >/dev/null || { echo "lint: install Go, or run scripts/clients/install.sh target/clients" >&2; exit 1; }

unformatted=$(gofmt -l examples/go examples/streams/go scripts/clients/go scripts/clients/openapi jepsen-like/porcupine)
[ -z "$unformatted" ] || { printf 'lint: run gofmt -w on these files:\n%s\n' "$unformatted" >&2; exit 1; }

go vet -C examples/go ./...
go vet -C examples/streams/go ./...
go vet -C jepsen-like/porcupine
find "$PWD/scripts/clients/go" -name main.go -print0 | xargs -0 --max-args=1 go vet -C examples/go
