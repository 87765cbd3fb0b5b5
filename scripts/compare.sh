#!/usr/bin/env bash
# Runs roost and two AP registries under the same faults, and prints what each node's lookups
# returned, what consistency costs and what it buys. Arguments go to `roost-jepsen demo`.
# --eureka adds a real Eureka cluster, which needs a JDK and Maven.
#
# This selects the same packages and features as scripts/dev.sh, so Cargo reuses that build.
set -euo pipefail
cd "$(dirname "$0")/.."

if [ "$(uname)" != Linux ]; then
    echo "compare: the chaos suite needs Linux to inject its faults" >&2
    exit 2
fi

[[ " $* " != *" --eureka "* ]] || scripts/install-eureka.sh

target=${CARGO_TARGET_DIR:-target}
cargo build --workspace --bin roost --bin roost-jepsen --example grpc
exec "$target/debug/roost-jepsen" demo --out "$target/compare" "$@"
