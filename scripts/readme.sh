#!/usr/bin/env bash
# Pastes the five minutes of README.md into a shell beside a `roost dev`, as a reader would, and checks what they promise. Then runs the
# blocks of shell of the manual: what stands in a block marked `sh` works there without a change.
# Takes the program that `cargo test` or `cargo build` has made, or the one that ROOST names. Needs curl and python3,
# and the ports that the tour names; leaves nothing behind.
set -uo pipefail
cd "$(dirname "$0")/.." || exit 1

roost=$(realpath "${ROOST:-${CARGO_TARGET_DIR:-target}/debug/roost}") || exit 1
readme=$PWD/README.md
for tool in curl python3; do
    command -v "$tool" >/dev/null || { echo "readme: $tool is not installed: the tour of README.md is skipped"; exit 0; }
done
for port in 8171 8172 8173 8081 8082 8083 8091 8092 8093 8101 8111 8121 9001 9002; do
    if (exec 3<>"/dev/tcp/127.0.0.1/$port") 2>/dev/null; then
        echo "readme: port $port is taken, which the tour of README.md needs: stop what listens there" >&2
        exit 1
    fi
done

# A browser gives this name to a second download of the repository.
scratch=$(mktemp -d)
dir="$scratch/roost-main (1)"
mkdir -p "$dir/target/debug" && ln -s "$roost" "$dir/target/debug/roost"
dev="" tour=""
finish() {
    # What the tour has started is in its process group.
    [ -n "$tour" ] && kill -9 -- "-$tour" 2>/dev/null
    [ -n "$dev" ] && kill -9 -- "-$dev" 2>/dev/null
    rm -rf "$scratch"
}
trap finish EXIT
failed() {
    echo "readme: $*" >&2
    echo "--- the tour:" >&2
    cat "$dir/out" >&2
    echo "--- roost dev:" >&2
    cat "$dir/dev.log" >&2
    exit 1
}

# Every block of shell in the part, each behind a line that tells them apart. Like a reader, the shell goes on once it has seen
# what the text promises, however busy the machine is.
cat >"$dir/tour.sh" <<'SEES'
sees() { until grep -q -- "$1" out; do sleep 0.1; done; }
SEES
awk '
    /^## / { inside = ($0 == "## Five minutes") }
    inside && /^```sh$/ { block = 1; count++; print "echo; echo \"## block " count "\""; next }
    inside && /^```/ { block = 0; next }
    block { print }
' "$readme" | sed \
    -e 's|^API=|sees "^event: snapshot"\n&|' \
    -e 's|^kill $HEARTBEATS$|sees "created.*/provider/a"\n&|' \
    -e 's|^until .* no_node.*|&\nsees "deleted.*/provider/a"|' \
    -e 's|^until .*/readyz|sees "/provider/b-.*192.0.2.2"\n&|' >>"$dir/tour.sh"
[ "$(grep -c '^sees "' "$dir/tour.sh")" = 4 ] || failed "the places where a reader waits are not found in $readme"
blocks=$(grep -c '^echo; echo "## block' "$dir/tour.sh")
[ "$blocks" -ge 8 ] || failed "only $blocks blocks of shell are found in $readme"

: >"$dir/out"
start_dev() {
    : >"$dir/dev.log"
    (cd "$dir" && exec setsid "$roost" dev "$@") >"$dir/dev.log" 2>&1 </dev/null &
    dev=$!
    for ((tries = 0; ; tries++)); do
        grep -q 'nodes are ready' "$dir/dev.log" && break
        kill -0 "$dev" 2>/dev/null || failed "roost dev has ended"
        [ "$tries" -lt 600 ] || failed "roost dev is not ready after a minute"
        sleep 0.1
    done
}
stop_dev() {
    kill -INT "$dev"
    wait "$dev"
    ended=$?
    dev=""
    [ "$ended" = 0 ] || failed "roost dev has ended with $ended"
}
# Nothing listens on the proxy's port, so any request that goes through it fails.
proxy=http://127.0.0.1:9002
unset no_proxy NO_PROXY
http_proxy=$proxy start_dev --strict
(cd "$dir" && unset ROOST_ENDPOINTS && http_proxy=$proxy exec setsid timeout 300 bash tour.sh) >"$dir/out" 2>&1 </dev/null &
tour=$!
wait "$tour"
ended=$?
[ "$ended" != 124 ] || failed "the tour does not end"

# Returns what one block printed, with what the subscription printed meanwhile.
block() {
    awk -v wanted="## block $1" '/^## block / { inside = ($0 == wanted) } inside' "$dir/out"
}
# says WHERE TEXT: a block, or `all`, has printed a text.
says() {
    if [ "$1" = all ]; then cat "$dir/out"; else block "$1"; fi | grep -qF -- "$2" || failed "block $1 does not say: $2"
}

says 1 leader
says 1 "strict mode"
# The ephemeral znode is created, and expires only after its heartbeats have stopped.
says all '{"kind":"created","path":"/service/orders/provider/a"'
says all '{"kind":"deleted","path":"/service/orders/provider/a"}'
! block 3 | grep -qF '"deleted"' || failed "the session has expired despite its heartbeats"
# Written through a failover, once.
grep -q 'exited (signal: 9' "$dir/dev.log" || failed "the leader was not killed"
says 6 "Created /service/orders/provider/b-"
[ "$(block 6 | grep -oE '(^|[^/])b-[0-9]{10}' | wc -l)" = 1 ] || failed "block 6 does not list exactly one znode"
says 6 "accepts writes, "
# The same instance through the Consul API.
says 8 '"Address":"192.0.2.2"'
! grep -qE 'command not found|syntax error|panicked|^error: |^curl: ' "$dir/out" || failed "something in it has failed"

stop_dev
export no_proxy=127.0.0.1

# On every other page, each command has to succeed against a fresh cluster. scripts/package-test.sh runs docs/operations/INSTALL.md.
pages=()
for file in $(grep -l '^```sh$' docs/*.md docs/*/*.md); do
    page=${file#docs/}
    page=${page%.md}
    [ "$page" != operations/INSTALL ] || continue
    for tool in dig etcdctl jq; do
        if ! command -v "$tool" >/dev/null && grep -qw "$tool" "$file"; then
            echo "readme: $tool is not installed: $file is skipped"
            continue 2
        fi
    done
    pages+=("$page")
done

# run_page PAGE [OPTION]: runs the commands of a page against `roost dev OPTION`.
run_page() {
    local page=$1
    shift
    find "$dir" -mindepth 1 -maxdepth 1 ! -name target -exec rm -rf {} +
    start_dev "$@"
    {
        echo 'set -e -o pipefail; export PATH="$PWD/target/debug:$PATH"'
        awk '/^```sh$/ { block = 1; next } /^```/ { block = 0 } block' "$(dirname "$readme")/docs/$page.md"
    } >"$dir/tour.sh"
    [ "$(wc -l <"$dir/tour.sh")" -gt 1 ] || failed "docs/$page.md has no block of shell"
    (cd "$dir" && unset ROOST_ENDPOINTS && exec setsid timeout 60 bash -x tour.sh) >"$dir/out" 2>&1 </dev/null &
    tour=$!
    wait "$tour" || failed "a command of docs/$page.md fails${1:+ under $1} with status $?: $(tail -n 3 "$dir/out" | tr '\n' ' ')"
    kill -9 -- "-$tour" 2>/dev/null
    stop_dev
}
for page in "${pages[@]}"; do
    run_page "$page"
    run_page "$page" --strict
done

echo "readme: the tour of README.md does what it says ($blocks blocks), and so do the commands of ${pages[*]}"
