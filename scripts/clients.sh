#!/usr/bin/env bash
# Clients against three servers on this machine: real, unmodified ZooKeeper clients, those in clients/, the programs in
# docs/guides/REGISTER.md, and a browser with the web console.
#
#   scripts/clients.sh [--against roost|zookeeper] [--binary target/debug/roost] [--keep] [--strict] [SUITE…]
#
# Installs what is missing, starts the servers, runs the suites one after the other, and stops the servers. Against
# ZooKeeper it shows that the suites themselves are right. The last line is `N passed, N failed`, over all of them.
# SUITE is one of the suites below. Without it, all of them run. --keep keeps the servers' files, and says where they are.
# --strict runs roost in strict mode.
set -uo pipefail
cd "$(dirname "$0")/.." || exit 1

against=roost
target=${CARGO_TARGET_DIR:-target}
binary=$target/debug/roost
keep=
strict=
suites=()
while [ $# -gt 0 ]; do
    case $1 in
    --against) against=${2:?roost or zookeeper}; shift ;;
    --binary) binary=${2:?a program}; shift ;;
    --keep) keep=yes ;;
    --strict) strict=yes ;;
    -*) echo "clients: unknown option $1" >&2; exit 2 ;;
    *) suites+=("$1") ;;
    esac
    shift
done
# zkCli is first: ZooKeeper 3.8.0 forgets recursive watches once persistent ones have been removed.
if [ ${#suites[@]} = 0 ]; then
    suites=(zkcli four-letter-words kazoo-basics kazoo-recipes dubbo node c rust curator kazoo-tls kazoo-failures)
    [ "$against" = zookeeper ] || suites+=(manual guarantees traffic kazoo-drains kazoo-chroot kazoo-login java-login mirror roles roost-python roost-javascript locks wrappers frameworks rolling balancers eureka eureka:applications eureka:compared nacos nacos:fleet nacos:config dns browser streams caching-proxy console console:configuration consul consul:kv etcd etcd:programs etcd:watches go xds xds:other openapi sites tree calls behaviours environments names diagnostics released-tests applications chaos)
fi

work=$target/clients
scripts/clients/install.sh "$work" || exit 1
work=$(cd "$work" && pwd)
here=$PWD/scripts/clients
python=$work/venv/bin/python
dir=$(mktemp -d)

# The ensemble ends at the end of its stdin: with this shell, however that ends.
mkfifo "$dir/stdin"
python3 "$here/ensemble.py" "$against" --binary "$binary" --dir "$dir" <"$dir/stdin" &
ensemble=$!
exec 9>"$dir/stdin"
finish() {
    exec 9>&-
    wait "$ensemble"
    if [ "$keep" ]; then echo "clients: the servers' files are in $dir"; else rm -rf "$dir"; fi
}
trap finish EXIT
until [ -e "$dir/env" ]; do
    kill -0 "$ensemble" 2>/dev/null || { tail -n 20 "$dir"/*/log; exit 1; }
    sleep 0.1
done
# shellcheck disable=SC1091
. "$dir/env"

java_class_path() {
    local jar found=$work/curator
    for jar in curator-{framework,recipes,x-discovery,client} zookeeper zookeeper-jute guava slf4j-api slf4j-nop \
        jackson-{databind,core,annotations}; do
        found+=:/usr/share/java/$jar.jar
    done
    echo "$found"
}

# Installs the clients of this project as a user would, from a copy: the build leaves files beside the source.
install_roost_clients() {
    local installed=$work/venv/roost-clients
    newer "$here/../../clients" "$installed" || return 0
    rm -rf "$work/roost" && mkdir -p "$work/roost" && cp -r "$here/../../clients" "$work/roost/clients" || return
    "$work/venv/bin/pip" install --quiet --disable-pip-version-check --force-reinstall "$work/roost/clients/python" || return
    echo '{"private": true}' >"$work/roost/package.json"
    (cd "$work/roost" && npm install --no-audit --no-fund --loglevel=error "$(npm pack --silent ./clients/javascript)") &&
        touch "$installed"
}

rust_clients() {
    CARGO_TARGET_DIR=$work/rust CARGO_INCREMENTAL=0 \
        cargo "$1" --quiet --locked --manifest-path "$here/rust/Cargo.toml" "${@:2}"
}

newer() {
    [ -n "$(find "$1" -type f -newer "$2" -print -quit 2>/dev/null || echo missing)" ] || [ ! -e "$2" ]
}

suite() {
    case $1 in
    zkcli) python3 "$here/zkcli/zkcli.py" ;;
    kazoo-* | four-letter-words | dubbo | eureka) "$python" "$here/python/$(tr - _ <<<"$1").py" ;;
    # Failover between two sites, and the return, with a client of each protocol.
    sites) "$python" "$here/python/sites.py" ;;
    # `roost lock` and `roost run` beside `flock`: signals, terminals and exit statuses.
    wrappers) "$python" "$here/python/wrappers.py" ;;
    # Clients that openapi-generator makes from /openapi.json.
    openapi) PYTHONPATH=$work/openapi "$python" "$here/python/generated_clients.py" ;;
    dns) "$python" "$here/python/dns_lookups.py" ;;
    go) "$python" "$here/python/go_programs.py" ;;
    etcd) "$python" "$here/python/etcd_clients.py" ;;
    # Watches under load and faults, compared with a real etcd. The long tests run only if they are named.
    etcd:watches) "$python" "$here/python/etcd_watches.py" ComparedWatches GoWatches ;;
    etcd:watches-long) "$python" "$here/python/etcd_watches.py" LongWatches ;;
    # The clients in Python and JavaScript, Traefik, and a mirror of a real etcd.
    etcd:programs) NODE_PATH=$work/node/node_modules "$python" "$here/python/etcd_programs.py" ;;
    node) NODE_PATH=$work/node/node_modules node "$here/node/suite.js" ;;
    manual)
        install_roost_clients && ROOST_CLASS_PATH=$(java_class_path) TMPDIR=$work/roost "$python" "$here/python/manual.py"
        ;;
    roost-python) install_roost_clients && "$python" -W error "$here/python/roost_client.py" ;;
    # Znodes, sessions and retries in the libraries, and the programs of docs/guides/TEXTBOOK.md under faults.
    tree) install_roost_clients && cp "$here/node/tree.mjs" "$work/roost/" && "$python" "$here/python/tree.py" ;;
    # Deadlines, cancellation and a lock's writes in the libraries.
    calls) install_roost_clients && cp "$here/node/calls.mjs" "$work/roost/" && "$python" "$here/python/calls.py" ;;
    # clients/behaviours.json, and the libraries' connections, forks and client certificates.
    behaviours) install_roost_clients && cp "$here/node/behaviours.mjs" "$work/roost/" && "$python" "$here/python/behaviours.py" ;;
    # The libraries under gevent, eventlet, nock, Bun and global-agent, and with name servers that are down.
    environments) install_roost_clients && cp "$here/node/behaviours.mjs" "$work/roost/" && "$python" "$here/python/environments.py" ;;
    # Nodes, commands and libraries while names fail and addresses change.
    names) install_roost_clients && "$python" "$here/python/names.py" ;;
    # The libraries' warnings, and their errors about files.
    diagnostics) install_roost_clients && "$python" "$here/python/diagnostics.py" ;;
    # The current libraries with the tests of the latest release, or of another one (released-tests:COMMIT).
    released-tests*)
        install_roost_clients &&
            ROOST_CLASS_PATH=$(java_class_path) "$python" "$here/python/released_tests.py" $(cut -s -d : -f 2 <<<"$1")
        ;;
    # Locks of the libraries and of `roost lock` under faults, and followed values.
    locks) install_roost_clients && ROOST_CLASS_PATH=$(java_class_path) "$python" "$here/python/locks.py" ;;
    roost-javascript)
        install_roost_clients && cp "$here/node/roost-client.mjs" "$work/roost/" &&
            (cd "$work/roost" && ROOST_CASES=$here/../../clients/cases.json node roost-client.mjs)
        ;;
    # Web servers that are restarted under load: all, or one (frameworks:express).
    frameworks*)
        # Programs find their packages above their directory.
        install_roost_clients && ln -sfn "$work/node/node_modules/express" "$work/roost/node_modules/express" &&
            ROOST_PROGRAMS=$work/roost "$python" "$here/python/frameworks.py" $(cut -s -d : -f 2 <<<"$1")
        ;;
    # A rolling restart under load, with a consumer of each kind.
    rolling) install_roost_clients && "$python" "$here/python/rolling.py" ;;
    # roost's own clients behind HAProxy and nginx, in network namespaces of their own.
    balancers)
        install_roost_clients && cp "$here/node/balanced-client.mjs" "$work/roost/" &&
            cp "$here"/node/{browser,balanced-console}.mjs "$work/node/" && "$python" "$here/python/balancers.py"
        ;;
    # The three libraries and the example of docs/guides/LOCKS.md under long faults. The long run has to be named.
    chaos | chaos:long)
        install_roost_clients && cp "$here/node/chaos-writer.mjs" examples/shards.mjs "$work/roost/" &&
            ROOST_CHAOS=$1 PYTHONPATH=$here/python "$python" -m chaos
        ;;
    # The Spring, Dubbo and Go examples through deployments and faults. ROOST_WEEK=--help lists the options.
    applications | applications:long)
        local options
        read -ra options <<<"${ROOST_WEEK:-}"
        [ "$1" = applications ] || options+=(--long)
        PYTHONPATH=$here/python:$here "$python" -m applications "${options[@]}"
        ;;
    # The same examples and Python call each other.
    applications:crossed) PYTHONPATH=$here/python:$here "$python" -m applications.crossed ;;
    # Spring providers move from a real Eureka server to roost and back. This long suite runs only if it is named.
    applications:migration) PYTHONPATH=$here/python:$here "$python" -m applications.spring_migration ;;
    # A secured Kafka moves from ZooKeeper to roost. This long suite runs only if it is named.
    applications:kafka) PYTHONPATH=$here "$python" "$here/python/kafka_migration.py" ;;
    # `roost mirror` with private znodes and SASL, from a real ZooKeeper.
    mirror) PYTHONPATH=$here "$python" "$here/python/mirror_access.py" ;;
    # Spring Cloud Consul providers start and stop without a quorum. This long suite runs only if it is named.
    applications:quorum) PYTHONPATH=$here/python:$here "$python" -m applications.spring_quorum ;;
    # Applications that also use Dubbo, short leases, and the override UP.
    eureka:applications) "$python" "$here/python/eureka_applications.py" ;;
    # Who gets traffic after each short sequence of steps, compared with a recorded table.
    traffic) PYTHONPATH=$here/python "$python" -m traffic ;;
    # Random requests, compared with a real Eureka server.
    eureka:compared) PYTHONPATH=$here "$python" "$here/python/eureka_compared.py" ;;
    nacos) "$python" "$here/python/nacos_clients.py" ;;
    nacos:config) "$python" "$here/python/nacos_config.py" ;;
    # All clients of Nacos, also those in Rust.
    nacos:fleet)
        rust_clients build --features nacos --bin nacos &&
            NODE_PATH=$work/node/node_modules "$python" "$here/python/nacos_fleet.py"
        ;;
    nacos:fleet-without-rust) ROOST_WITHOUT_RUST=yes NODE_PATH=$work/node/node_modules "$python" "$here/python/nacos_fleet.py" ;;
    xds) "$python" "$here/python/xds_clients.py" PythonTest GoTest EnvoyTest ;;
    # gRPC programs in Node.js, with an old version, and behind a proxy.
    xds:other) NODE_PATH=$work/node/node_modules "$python" "$here/python/xds_clients.py" OtherClientsTest ProxyTest ;;
    consul)
        NODE_PATH=$work/node/node_modules "$python" "$here/python/consul_door.py"
        ;;
    # Keys, sessions and locks, also compared with a real Consul.
    consul:kv) "$python" "$here/python/consul_kv.py" ;;
    # Vault, Patroni, OpenTofu and Traefik. This long suite runs only if it is named.
    consul:applications) "$here/install-applications.sh" "$work" && "$python" "$here/python/consul_applications.py" ;;
    # A page that uses the HTTP API with plain `fetch` and `EventSource`.
    browser) cp "$here"/node/{browser,page}.mjs "$work/node/" && "$python" "$here/python/browser_api.py" ;;
    # The consumers in examples/streams. The suite ends by rebuilding the cluster.
    streams) "$python" "$here/python/stream_libraries.py" ;;
    caching-proxy) "$python" "$here/python/caching_proxy.py" ;;
    console)
        # Modules are found beside the script.
        cp "$here"/node/{browser,console,shop}.mjs "$here/../../tests/manual-questions.txt" "$work/node/" &&
            (cd "$work/node" && node console.mjs)
        ;;
    console:configuration)
        cp "$here"/node/{browser,configuration}.mjs "$work/node/" && (cd "$work/node" && node configuration.mjs)
        ;;
    c)
        mkdir -p "$work/c" &&
            cc -Wall -Wextra -O1 -DTHREADED -o "$work/c/suite" "$here/c/suite.c" -lzookeeper_mt &&
            "$work/c/suite"
        ;;
    curator | curator:mixed)
        local classes only=()
        [ "$1" = curator ] || only=("are one service")
        classes=$(java_class_path)
        if newer "$here/curator" "$work/curator/Suite.class"; then
            mkdir -p "$work/curator" && javac -nowarn -d "$work/curator" -cp "$classes" "$here"/curator/*.java || return
        fi
        java -Xmx256m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -cp "$classes" Suite "${only[@]}"
        ;;
    # Locks, leases and watches during removal protection, drains and overrides.
    guarantees)
        local classes
        classes=$work/guarantees:$(java_class_path)
        mkdir -p "$work/guarantees" && javac -nowarn -d "$work/guarantees" -cp "$classes" "$here/curator/CacheReader.java" &&
            ROOST_CLASS_PATH=$classes NODE_PATH=$work/node/node_modules "$python" "$here/python/guarantees.py"
        ;;
    # Five roles do their work on a secured cluster, with only the manual's grants.
    roles)
        local jar classes
        classes=$work/roles:$(java_class_path)
        for jar in netty-{buffer,codec,common,handler,resolver,transport{,-native-epoll,-native-unix-common}}; do
            classes+=:/usr/share/java/$jar.jar
        done
        mkdir -p "$work/roles" && javac -nowarn -d "$work/roles" -cp "$classes" "$here/curator/Roles.java" &&
            install_roost_clients && ROOST_CLASS_PATH=$classes "$python" "$here/python/roles.py"
        ;;
    java-login)
        local jar classes=$work/java
        for jar in zookeeper{,-jute} slf4j-{api,simple} \
            netty-{buffer,codec,common,handler,resolver,transport{,-native-epoll,-native-unix-common}}; do
            classes+=:/usr/share/java/$jar.jar
        done
        if newer "$here/java" "$work/java/Login.class"; then
            mkdir -p "$work/java" && javac -nowarn -d "$work/java" -cp "$classes" "$here"/java/*.java || return
        fi
        CLASSPATH=$classes "$python" "$here/python/java_login.py"
        ;;
    rust) rust_clients run ;;
    *) echo "clients: unknown suite $1" ;;
    esac
}

# A suite that hangs is ended, and counts as one failure: each of its own tests is bounded already. The limit leaves
# room for compiling the crate, which is the longest of all on a busy machine.
limit_s=600
[[ " ${suites[*]} " != *" released-tests:"* ]] || limit_s=1800
[[ " ${suites[*]} " != *" chaos:long "* ]] || limit_s=1800
[[ " ${suites[*]} " != *" openapi "* ]] || limit_s=1800
[[ " ${suites[*]} " != *" applications"* ]] || limit_s=1800
[[ " ${suites[*]} " != *" applications:long "* ]] || limit_s=7200
export -f suite java_class_path newer install_roost_clients rust_clients
export here work python
# For the clients and the command of this project.
export ROOST_ENDPOINTS=$ROOST_HTTP
mkdir "$dir/bin" && ln -s "$(realpath "$binary")" "$dir/bin/roost"
PATH=$dir/bin:$PATH
if [ "$strict" ]; then
    roost mode strict --reason "the suites run in strict mode" </dev/null || exit 1
fi
passed=0
failed=0
for name in "${suites[@]}"; do
    echo
    echo "== $name against $against"
    began=$SECONDS
    timeout --kill-after=5 "$limit_s" bash -c "suite $name" >"$dir/$name.out" 2>&1 9>&-
    code=$?
    # -a: a message may repeat a name with control characters.
    grep -avE '^ok |^[0-9]+ passed, [0-9]+ failed$' "$dir/$name.out"
    counts=$(grep -aE '^[0-9]+ passed, [0-9]+ failed$' "$dir/$name.out" | tail -n 1)
    if [ -z "$counts" ]; then
        echo "clients: $name did not end by itself, exit code $code; the last that passed:"
        grep -a '^ok ' "$dir/$name.out" | tail -n 1
        counts="0 passed, 1 failed"
    fi
    echo "== $name: $counts in $((SECONDS - began)) s"
    read -r suite_passed _ suite_failed _ <<<"$counts"
    passed=$((passed + suite_passed))
    failed=$((failed + suite_failed))
done
echo
echo "$passed passed, $failed failed"
[ "$failed" = 0 ]
