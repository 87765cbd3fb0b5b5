#!/usr/bin/env bash
# Starts two providers and a consumer against the cluster of scripts/dev.sh, and makes a call every second until Ctrl-C.
#
#     examples/go/run.sh etcd|consul|xds|http
set -euo pipefail
example=${1:-}
case $example in
etcd | consul | xds | http) ;;
*) echo "usage: $0 etcd|consul|xds|http" >&2; exit 2 ;;
esac

cd "$(dirname "$0")/../.."
PATH=$PATH:${CARGO_TARGET_DIR:-target}/debug
go build -C examples/go -o target/ "./$example"
program=examples/go/target/$example

export SERVICE=${SERVICE:-hello-$example} CONSUL_HTTP_ADDR=${CONSUL_HTTP_ADDR:-127.0.0.1:8111}
if [ "$example" = xds ]; then
    GRPC_XDS_BOOTSTRAP_CONFIG=${GRPC_XDS_BOOTSTRAP_CONFIG:-$(roost xds bootstrap http://127.0.0.1:8141)}
    export GRPC_XDS_BOOTSTRAP_CONFIG
fi

trap 'jobs -p | xargs kill 2>/dev/null || true; wait' EXIT
for port in 9001 9002; do
    provider=("$program" provider)
    if [ "$example" = xds ]; then
        provider=(roost run --service "$SERVICE" --addr "127.0.0.1:$port" --check grpc -- "${provider[@]}")
    fi
    PORT=$port "${provider[@]}" &
done
PORT=9000 "$program" consumer &

while sleep 1; do
    curl --silent --show-error http://127.0.0.1:9000/call || true
done
