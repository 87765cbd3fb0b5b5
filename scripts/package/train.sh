#!/usr/bin/env bash
# Runs an instrumented build of roost through typical loads, so that it records a profile for the compiler.
#
#     scripts/package/train.sh PROGRAM DIR
#
# The nodes write their raw profiles to DIR when they exit. The compiler optimizes code that never ran for size, so the
# loads cover every protocol that `roost bench` speaks, and a secured cluster too.
set -euo pipefail

program=$(realpath "$1")
mkdir -p "$2"
profiles=$(realpath "$2")

scratch=$(mktemp -d)
cluster=""
trap '[ -z "$cluster" ] || { kill "$cluster" && wait "$cluster"; }; rm -rf "$scratch"' EXIT

# The loads must reach only the clusters that this script starts.
unset "${!ROOST_@}"
export no_proxy=127.0.0.1 NO_PROXY=127.0.0.1

# Starts a cluster, and exports the variables that lead `roost` to it.
start_cluster() {
    : >"$scratch/output"
    LLVM_PROFILE_FILE=$profiles/%p.profraw "$program" dev --ephemeral --strict "$@" >"$scratch/output" 2>&1 &
    cluster=$!

    until grep --quiet '^Press Ctrl-C' "$scratch/output"; do
        if ! kill -0 "$cluster" 2>/dev/null; then
            cluster=""
            cat "$scratch/output" >&2
            exit 1
        fi
        sleep 0.1
    done

    local assignment
    while read -r assignment; do
        export "${assignment?}"
    done < <(sed --quiet 's/^ *export \(ROOST_\)/\1/p' "$scratch/output")
}

stop_cluster() {
    kill "$cluster"
    wait "$cluster"
    cluster=""
    unset "${!ROOST_@}"
}

# Prints the addresses of a protocol's listeners, from the line of `roost dev` that starts with the given word.
listeners() {
    grep "^$1 " "$scratch/output" | grep --only-matching '127\.0\.0\.1:[0-9]*' | paste --serial --delimiters=,
}

# The load generator is the same program, but its own profile is of no interest.
bench() {
    LLVM_PROFILE_FILE=/dev/null "$program" bench "$@" >/dev/null
}

deploy() {
    bench deploy --providers 600 --consumers 400 "$@"
}

train_http() {
    bench write --clients 128 --duration 3s
    bench read --clients 128 --duration 3s
    bench mixed --clients 1 --duration 2s
    bench fanout --watchers 300 --changes 30
    bench reconnect --clients 500
    deploy --deployments 2
    deploy --drain
}

start_cluster
train_http
for protocol in zookeeper curator; do
    deploy --protocol $protocol --endpoints "$(listeners ZooKeeper)" --deployments 2
done
deploy --protocol etcd --endpoints "$(listeners etcd)" --deployments 2
bench reconnect --clients 1000 --protocol curator --endpoints "$(listeners ZooKeeper)"
bench reconnect --clients 1000 --protocol eureka --endpoints "$(listeners Eureka)"
bench reconnect --clients 1000 --protocol consul --endpoints "$(listeners Consul)"
bench reconnect --clients 1000 --protocol xds --endpoints "$(listeners gRPC)"
stop_cluster

start_cluster --secure
train_http
stop_cluster
