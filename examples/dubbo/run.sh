#!/usr/bin/env bash
# Builds the example, starts two providers and a consumer against scripts/dev.sh, and makes one call per second.
#
#     examples/dubbo/run.sh [zookeeper|nacos] [xml] [-DPROPERTY=VALUE...]
#
# To use another cluster, set REGISTRY to its address.
set -euo pipefail
cd "$(dirname "$0")"

registry='zookeeper://127.0.0.1:8091?backup=127.0.0.1:8092,127.0.0.1:8093'
provider=(com.example.greeter.provider.Provider)
consumer=(com.example.greeter.consumer.Consumer)
java=(java -Xmx256m -cp 'target/greeter.jar:target/dependency/*')
for argument; do
    case $argument in
    zookeeper) ;;
    nacos) registry='nacos://127.0.0.1:8131?backup=127.0.0.1:8132,127.0.0.1:8133' ;;
    xml)
        provider=(com.example.greeter.XmlApplication provider.xml)
        consumer=(com.example.greeter.XmlApplication consumer.xml)
        ;;
    -D*) java+=("$argument") ;;
    *)
        echo "usage: $0 [zookeeper|nacos] [xml] [-DPROPERTY=VALUE...]" >&2
        exit 2
        ;;
    esac
done
export REGISTRY=${REGISTRY:-$registry}

mvn --batch-mode --quiet package

# Dubbo keeps its caches in the home directory, and two providers of one application cannot share them.
start() {
    local port=$1
    PORT=$port "${java[@]}" "-Duser.home=$PWD/target/home-$port" "${@:2}" &
}

trap 'kill $(jobs -p) 2>/dev/null || true; wait' EXIT
start 20881 "${provider[@]}"
start 20882 "${provider[@]}"
start 20800 "${consumer[@]}"
consumer_pid=$!

while kill -0 "$consumer_pid" 2>/dev/null; do
    curl --silent --noproxy '*' http://127.0.0.1:20800/call || echo "waiting for the consumer to start"
    sleep 1
done

echo "the consumer has exited" >&2
exit 1
