#!/usr/bin/env bash
# Builds the example, starts two providers and a consumer, and prints one call per second until you press Ctrl-C.
# Start scripts/dev.sh first.
#
#     examples/spring/run.sh [eureka|zookeeper|consul|nacos] [gateway]
set -euo pipefail
cd "$(dirname "$0")"

registry=${1:-eureka}
caller=${2:-consumer}
if ! [[ $registry =~ ^(eureka|zookeeper|consul|nacos)$ && $caller =~ ^(consumer|gateway)$ ]]; then
    echo "usage: $0 [eureka|zookeeper|consul|nacos] [gateway]" >&2
    exit 2
fi

if ! curl --silent --fail --output /dev/null http://127.0.0.1:8081/readyz; then
    echo "roost is not running. Start scripts/dev.sh in another terminal." >&2
    exit 1
fi

mvn --batch-mode --quiet "-P$registry" package
caller_jar=$registry
if [ "$caller" = gateway ]; then
    mvn --batch-mode --quiet "-P$registry,gateway" package
    caller_jar=gateway
fi

pids=()
start() {
    local jar=$1 role=$2 port=$3
    PORT=$port java -jar "target/$jar.jar" "--spring.profiles.active=$registry,$role" >"target/$role-$port.log" 2>&1 &
    pids+=($!)
}

trap 'kill "${pids[@]}" 2>/dev/null || true; wait' EXIT
start "$registry" provider 9001
start "$registry" provider 9002
start "$caller_jar" "$caller" 9000
echo "The logs are in $PWD/target. Spring can take a minute to find the providers."

while sleep 1; do
    for pid in "${pids[@]}"; do
        kill -0 "$pid" 2>/dev/null || { echo "An application has exited. See its log." >&2; exit 1; }
    done
    curl --silent --fail http://127.0.0.1:9000/call || echo "No reply"
done
