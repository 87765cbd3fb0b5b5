#!/usr/bin/env bash
# Compiles the examples in examples/go and the programs in this directory, which use the examples' go.mod.
#
#     scripts/clients/go/build.sh DIR
set -euo pipefail
output=$(realpath --canonicalize-missing "${1:?the directory for the programs}")
here=$(realpath "$(dirname "$0")")
cd "$here/../../../examples/go"

# shellcheck source=scripts/clients/go/settings.sh
. "$here/settings.sh"
go build -o "$output/" ./...
go build -o "$output/program" "$here/main.go"
go build -o "$output/consul-agent" "$here/consul-agent/main.go"
