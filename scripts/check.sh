#!/usr/bin/env bash
# Runs the checks that a change has to pass. It does not modify the source.
#
#     scripts/check.sh                      the quick check for daily work: format compile test documents
#     scripts/check.sh all                  every part once, with fixed seeds, as CI runs them
#     scripts/check.sh long                 every part at full length, with new seeds; takes hours
#     scripts/check.sh long --list          prints those parts; `long compile PART` runs one of them
#     scripts/check.sh compile test ...     only these parts: format build compile test external documents clients chaos chart
#     scripts/check.sh macos                type-checks the code for macOS; a part of `long`, but not of `all`
#     scripts/check.sh msrv                 builds with the oldest supported Rust; also only a part of `long`
#
# A wrong format or a compile error ends the run at once. All other steps run even if an earlier one failed; the exit
# code is 1 if any did. The run ends with a table of its steps.
#
# A long run prints its seed. To repeat the run, set ROOST_SEED to that number.
set -uo pipefail
cd "$(dirname "$0")/.." || exit 1

if [ "$(uname)" != Linux ]; then
    echo "check: these checks need Linux; on this system, run cargo test and cargo clippy" >&2
    exit 2
fi

long=
parts=("$@")
default_parts=(format compile test documents)
if [ "${1:-}" = long ] || [ "${1:-}" = all ]; then
    [ "$1" = all ] || long=yes
    parts=("${@:2}")
    default_parts=(format compile test external documents clients chaos chart ${long:+macos msrv})
fi
if [ "${parts[*]}" = --list ]; then
    printf '%s\n' "${default_parts[@]}"
    exit
fi
[ ${#parts[@]} -gt 0 ] || parts=("${default_parts[@]}")
for part in "${parts[@]}"; do
    case $part in
    format | build | compile | test | external | documents | chaos | clients | chart | macos | msrv) ;;
    *) echo "check: unknown part '$part'; the parts are format build compile test external documents clients chaos chart macos msrv" >&2; exit 2 ;;
    esac
done
target="${CARGO_TARGET_DIR:-target}"

seed=7
if [ "$long" ]; then
    seed=${ROOST_SEED:-$((SRANDOM % 1000000000))}
    case $seed in
    *[!0-9]*) echo "check: ROOST_SEED is '$seed'; it must be a number, as this script prints it" >&2; exit 2 ;;
    esac
    echo "check: ROOST_SEED=$seed repeats this run"

    export ROOST_SEED=$seed ROOST_SIM_FROM="${ROOST_SIM_FROM:-$seed}" PROPTEST_RNG_SEED="${PROPTEST_RNG_SEED:-$seed}"
    export ROOST_SIM_SEEDS="${ROOST_SIM_SEEDS:-1000}" ROOST_CASES="${ROOST_CASES:-5000}" PROPTEST_CASES="${PROPTEST_CASES:-2000}"
    export ROOST_FAILOVERS="${ROOST_FAILOVERS:-200}" ROOST_CRASH_ROUNDS="${ROOST_CRASH_ROUNDS:-50}" ROOST_DRILLS="${ROOST_DRILLS:-20}"
    export ROOST_POWER_STORES="${ROOST_POWER_STORES:-40}" ROOST_EVENTS="${ROOST_EVENTS:-1000000}"
    export ROOST_SOAK_DAYS="${ROOST_SOAK_DAYS:-365}" ROOST_SIM_TOPOLOGIES=all ROOST_FULL=1
fi

# Nothing else about the compiler is set here, so that these checks share their build with dev.sh and `cargo test`.
export RUSTDOCFLAGS="-D warnings"

# One line for each step: elapsed time, outcome, CPU time and command. A caller that runs this script several times can collect
# all steps in one file.
steps=${ROOST_STEPS:-$(mktemp)}
scratch=$(mktemp -d)
finish() {
    rm -rf "$scratch"
    [ -n "${ROOST_STEPS:-}" ] || rm -f "$steps"
}
trap finish EXIT

step() {
    echo
    echo "== $*"
    local began=$SECONDS outcome=ok times=$scratch/times-$BASHPID TIMEFORMAT='%0U %0S' user_s system_s
    { time "$@" 2>&3 3>&- || outcome=FAILED; } 3>&2 2>"$times"
    # If a signal has ended the command, the shell reports that before the times.
    read -r user_s system_s < <(tail -n 1 "$times")

    echo "== $outcome after $((SECONDS - began)) s: $*"
    printf '%6d s  %-6s %5d s CPU  %s\n' $((SECONDS - began)) "$outcome" $((user_s + system_s)) "$*" >>"$steps"
    [ $outcome = ok ]
}
must() {
    step "$@" || report
}

# Most steps wait more than they compute, so they run beside each other. Each one's output is printed when it has ended.
# More than three would starve their clusters on a machine with two cores.
BESIDE_MAX=3
declare -A running=()
started=0
beside() {
    while [ ${#running[@]} -ge $BESIDE_MAX ]; do await_one; done
    started=$((started + 1))
    (trap - EXIT && step "$@") >"$scratch/$started" 2>&1 &
    running[$!]=$started
}
await_one() {
    local ended
    wait -n -p ended "${!running[@]}"
    cat "$scratch/${running[$ended]}"
    unset "running[$ended]"
}
await_all() {
    while [ ${#running[@]} -gt 0 ]; do await_one; done
}

# Runs a function whose steps only compute and have no deadline. They use the CPU time that the other steps leave over, and only
# the final report waits for them.
declare -A idle_jobs=()
when_idle() {
    (trap - EXIT && renice --priority 19 --pid $BASHPID >/dev/null && "$1") >"$scratch/$1" 2>&1 &
    idle_jobs[$1]=$!
}

report() {
    await_all
    local job
    for job in "${!idle_jobs[@]}"; do
        wait "${idle_jobs[$job]}"
        cat "$scratch/$job"
    done

    if [ -z "${ROOST_STEPS:-}" ]; then
        printf '\nSteps (only those of format and compile run alone):\n'
        cat "$steps"
    fi
    if grep -q '^ *[0-9]* s  FAILED' "$steps"; then
        printf '\ncheck: failed:\n'
        grep '^ *[0-9]* s  FAILED' "$steps"
        exit 1
    fi
    printf '\ncheck: all passed\n'
    exit 0
}

# The README's test command. It keeps both cores of a small machine busy, so nothing runs beside it.
tests() {
    await_all
    step cargo test --workspace --no-fail-fast
}

# Neither the simulation nor the model of the tree depends on the real clock.
simulations() {
    local -x ROOST_FULL=1 RUST_TEST_THREADS
    RUST_TEST_THREADS=$(nproc)

    step cargo test --workspace --no-fail-fast --test model --test simulation -- --ignored
    # In a long run, the README's command runs the generator at full size.
    [ "$long" ] || step cargo test --workspace --no-fail-fast --test simulation -- no_seed
}

# Runs the ignored tests of every binary that has no step of its own. Cargo lists the binaries, so a new one is included.
other_ignored_tests() {
    local names name selection=(--lib --bins)
    names=$(cargo metadata --no-deps --format-version 1 | python3 -c '
import json, sys
for package in json.load(sys.stdin)["packages"]:
    print(*(target["name"] for target in package["targets"] if "test" in target["kind"]))
') || return

    for name in $names; do
        case $name in
        blackbox | model | simulation) ;;
        *) selection+=(--test "$name") ;;
        esac
    done
    cargo test --workspace --no-fail-fast "${selection[@]}" -- --ignored "$@"
}

# What the README's command leaves out: most seeds of the simulation, and the tests that it reports as ignored, because they are
# slow, or need root, the Git history or other programs.
external() {
    when_idle simulations

    local -x RUST_TEST_THREADS=2 ROOST_FULL=1

    # Only the long run has the tests with these names.
    local slow=(
        # Building a release takes minutes.
        older_release
        # Each of these keeps a core busy for a minute or more, which starves the suites that run beside it.
        a_state_full_of_labels no_size_and_no_number at_every_other_size memory::leaked_ concurrent_ranges_do_not_pile_up
        concurrent_large_transactions membership_commands_never_stop_writes after_a_drained_instance_is_forgotten
        # These test the chaos suite with ZooKeeper and etcd, rather than roost.
        the_real_servers_pass the_suite_is_not_too
    )
    local skipped=("${slow[@]/#/--skip=}") requests=2500
    [ -z "$long" ] || skipped=() requests=10000

    beside cargo test --workspace --no-fail-fast --test blackbox -- --ignored "${skipped[@]}"
    ROOST_OPS=${ROOST_OPS:-$requests} beside other_ignored_tests "${skipped[@]}"
}

static_checks() {
    step scripts/lint.sh
    step scripts/bench/test_measure.py
    step scripts/bench/test_faults.py
    # The published tables are those of the raw results.
    step scripts/bench/measure.py render --check
    step scripts/deny.sh
    step scripts/package/update-notices.sh --check
    command -v promtool >/dev/null && step promtool test rules tests/monitoring/*.yml
    # The fuzz targets, without the engine that they are linked with when they run.
    [ -z "$long" ] || step env CUSTOM_LIBFUZZER_PATH=/nowhere/libnone.a \
        cargo check --manifest-path fuzz/Cargo.toml --target-dir "$target/fuzz"

    # Cargo locks its target directory. With one of their own, these steps cannot make the others wait.
    local -x CARGO_TARGET_DIR=$target/static
    step cargo clippy --workspace --all-targets -- --deny warnings
    # The binary compiles as users install it. Every other build here has the features that only the tests enable.
    step cargo check --locked --package roost --bin roost
    # Nothing has become public by accident. This reuses the metadata from the step above.
    step scripts/released-api.py check
    # The SDK compiles without the server.
    step cargo check --package roost --lib --no-default-features --features sdk

    # Each of these checks the dependencies once more, with other features.
    if [ "$long" ]; then
        step cargo check --package roost --lib --no-default-features --features client
        step cargo check --package roost --lib --no-default-features
        step cargo doc --workspace --no-deps --lib --examples
    fi
}

documents() {
    when_idle static_checks

    # A cluster from the Debian package.
    beside scripts/package-test.sh
    # A release without its uploads. It compiles the SDK once more.
    [ -z "$long" ] || beside scripts/package/dry-run.sh --program "$target/debug/roost"
    # The examples of the SDK, with the programs that the tests have built.
    beside scripts/examples.sh
    # scripts/clients/install.sh installs it.
    [ -x "$target/clients/go/bin/actionlint" ] && beside "$target/clients/go/bin/actionlint" .github/workflows/*.yml
}

out="${ROOST_JEPSEN_OUT:-$target/jepsen}"
# Begins a run of the suite that has to end within so many seconds: one that does not end is a failure like others.
# Sessions time out after 2 s, unless the caller sets `session_timeout`.
jepsen() { # jepsen SECONDS DIRECTORY WHAT...
    beside timeout --kill-after=30 "$1" "$target/debug/roost-jepsen" "${@:3}" \
        --timeout "${session_timeout:-2s}" --out "$2"
}

# The page of the comparison as a browser draws it, to be looked at: the path is in the last lines of the gate.
browser=$(command -v chromium || command -v chromium-browser || command -v google-chrome || true)
picture() {
    rm -f "$out/report.png"
    timeout 120 "$browser" --headless --no-sandbox --disable-gpu --hide-scrollbars --window-size=1100,4200 \
        --user-data-dir="$scratch/browser" --screenshot="$out/report.png" "file://$(realpath "$out")/report.html" 2>/dev/null
    # An empty page of this size is some 20 KB.
    [ "$(stat --format=%s "$out/report.png" 2>/dev/null || echo 0)" -gt 60000 ]
}

# The README's chaos command, as a reader runs it.
readme_comparison() {
    grep --quiet --line-regexp scripts/compare.sh README.md || { echo "check: README.md does not give scripts/compare.sh"; return 1; }
    timeout --kill-after=30 900 scripts/compare.sh
}

# The comparison of registries; each other workload and each family of faults on roost; five nodes in a ring; nodes in
# namespaces, on a bridge and on a switch of the suite. What this machine cannot do is left out with a line.
chaos() {
    local workload family schedule seconds

    # A run is inconclusive if its clients get too few responses, so each needs about a core.
    await_all
    local BESIDE_MAX=2

    # It starts three clusters at a time, so it runs alone.
    step readme_comparison

    # Runs a workload on a target in the given mode, which is `protective` or `strict`. The long run uses both modes.
    in_mode() { # in_mode MODE SECONDS NAME TARGETS ARGUMENTS...
        if [ "$long" ] || [ "$1" = protective ]; then jepsen "$2" "$out/$3" run --target "$4" "${@:5}"; fi
        if [ "$long" ] || [ "$1" = strict ]; then jepsen "$2" "$out/$3-strict" run --target "${4//,/-strict,}-strict" "${@:5}"; fi
    }
    # Like in_mode, but alternates between the modes.
    local mode=protective
    in_turn() { # in_turn SECONDS NAME TARGETS ARGUMENTS...
        if [ $mode = strict ]; then mode=protective; else mode=strict; fi
        in_mode $mode "$@"
    }

    # Locks, instances and an operator together. Protective mode has the most features that could weaken a lock.
    in_mode protective 420 mixed roost --workload mixed --schedule scripts/schedules/mixed.txt
    # The tests of the suite itself run ap-described.
    jepsen 600 "$out" compare --target "roost,ap-careful${long:+,roost-strict,ap-described}" --seed "$seed" --duration 12s
    # Protective mode would keep some of these instances past their timeout.
    in_mode strict 180 host-hang roost --scenario host-hang --seed "$seed" --duration 12s
    jepsen 420 "$out/sites" sites --workload register --seed "$seed" --duration 20s
    [ -z "$long" ] || jepsen 420 "$out/sites-strict" sites --strict --workload register --seed "$seed" --duration 20s
    # With a new seed, faults can fill so much of a short run that too many of its requests have no known outcome.
    local length=10s
    [ -z "$long" ] || length=30s
    for workload in session lock watch ${long:+set multi monotonic}; do
        in_turn 180 $workload roost --workload $workload --seed "$seed" --duration $length
    done
    # The same through the protocols of etcd and Consul. The long run adds a real etcd, which grants fewer locks in the same time.
    for workload in lock watch ${long:+register}; do
        in_turn 180 protocols-$workload roost-etcd,roost-consul --workload $workload --seed "$seed" --duration $length
        [ "$long" ] || continue

        # A leader of Debian's etcd that resumes after a pause revokes live leases (etcd issue 15247), so its locks get no pauses.
        local faults=network,process
        [ $workload != lock ] || faults=network
        jepsen 180 "$out/etcd-$workload" run --target etcd --workload $workload --seed "$seed" --faults $faults --duration $length
    done
    # ZooKeeper clients that never call `sync`.
    for workload in registry ${long:+register}; do
        in_mode strict 180 "linearizable-$workload" roost-zk-linearizable --workload "$workload" --seed "$seed" --duration 12s
    done
    # The simulation has most of these faults too, so a short run keeps those that involve real files.
    for family in fsync full power damage ${long:+clock rate member copy}; do
        # While all nodes are without power what clients write has no known outcome; those of registers also read.
        [ $family = power ] && workload=register || workload=set
        in_turn 180 $family roost --workload $workload --seed "$seed" --faults $family --duration 14s
    done
    [ -z "$long" ] || in_turn 180 five roost --workload set --schedule scripts/schedules/five.txt
    # Partial partitions that last long enough to tell a slow recovery from none.
    for schedule in partial ${long:+partial-five partial-one-way}; do
        in_mode strict 180 "$schedule" roost --workload progress --schedule "scripts/schedules/$schedule.txt"
    done
    # Lock holders at a node that is cut off. roost warns them in time if their timeout is 3 s or more.
    for seconds in 3 ${long:+4}; do
        session_timeout=${seconds}s in_mode strict 180 "lock-cut-$seconds" roost-zk --workload lock \
            --schedule scripts/schedules/lock-cut.txt
    done
    # Nodes that keep sending heartbeats, but are stuck or slow.
    for schedule in stuck ${long:+slow-leader}; do
        if [ "$(id -u)" != 0 ] || ! command -v strace >/dev/null || ! command -v ip >/dev/null; then
            echo "check: no root, strace or ip: the schedule $schedule is skipped"
            continue
        fi
        session_timeout=3s in_mode strict 240 "$schedule" roost --workload progress --net switch \
            --schedule "scripts/schedules/$schedule.txt"
    done
    in_mode strict 180 replace roost-automatic --workload register --schedule scripts/schedules/replace.txt
    for schedule in namespaces switch; do
        if [ "$(id -u)" != 0 ] || ! command -v nft >/dev/null || ! command -v ip >/dev/null; then
            echo "check: no root, nft or ip: the schedule $schedule is skipped"
            continue
        fi
        local net=$schedule
        in_turn 180 $schedule roost --workload register --net "$net" --schedule "scripts/schedules/$schedule.txt"
    done
}

build_optimized() {
    await_all
    step cargo build --release --bin roost
}

# Unmodified clients of every protocol, and roost's own. Each group of suites shares one cluster, and the longest groups start first.
clients() {
    if ! command -v apt-get >/dev/null; then
        echo "check: no apt-get: the suites of clients are skipped"
        return
    fi
    local -x ROOST_SEED=$seed
    [ -z "$long" ] || build_optimized

    # These share the installed clients of this project.
    local frameworks=(frameworks:gunicorn-flask frameworks:express)
    [ -z "$long" ] || frameworks=(frameworks)
    beside scripts/clients.sh roost-python roost-javascript locks manual "${frameworks[@]}" rolling tree calls behaviours roles \
        environments names diagnostics released-tests
    # Compiling the ZooKeeper and Nacos clients for Rust takes several minutes, so only the long run tests them.
    beside scripts/clients.sh kazoo-basics kazoo-tls zkcli four-letter-words kazoo-recipes dubbo node c ${long:+rust} curator \
        kazoo-drains kazoo-failures
    local fleet=nacos:fleet-without-rust
    [ -z "$long" ] || fleet=nacos:fleet
    beside scripts/clients.sh eureka eureka:applications nacos nacos:config dns kazoo-chroot kazoo-login java-login ${long:+openapi} xds xds:other etcd:programs $fleet
    # ROOST_OPS is the number of requests that are compared with a real etcd. A debug build is too slow for those of a long run.
    ROOST_OPS=${ROOST_OPS:-${long:+5000}} beside scripts/clients.sh ${long:+--binary "$target/release/roost"} consul etcd go
    beside scripts/clients.sh guarantees sites wrappers mirror ${long:+applications:kafka}
    beside scripts/clients.sh traffic consul:kv ${long:+consul:applications}
    beside scripts/clients.sh etcd:watches ${long:+etcd:watches-long}

    # The browser runs alone. It needs most of a core, and it sets the priorities of its own threads, so other suites can starve it.
    await_all
    step scripts/clients.sh browser streams caching-proxy console:configuration console ${long:+balancers}

    # Real applications through deployments and faults. This runs alone, because it allows no call to fail.
    step scripts/clients.sh "applications${long:+:long}" ${long:+applications:crossed applications:migration applications:quorum eureka:compared}

    # The libraries under long faults. This runs alone, because its floods of writes keep both cores busy.
    step scripts/clients.sh ${long:+--binary "$target/release/roost"} "chaos${long:+:long}"

    # This needs the installed clients too, so it cannot run beside the first group.
    step scripts/clients.sh --strict manual curator:mixed
}

manifest_is_current() {
    scripts/manifest.sh | diff packaging/kubernetes/roost-automatic.yaml -
}

# The Helm chart on a real control plane. It runs alone, because its scenarios allow no write to fail.
chart() {
    if ! command -v micromamba >/dev/null; then
        echo "check: no micromamba: the test of the Helm chart is skipped"
        return
    fi
    await_all
    step manifest_is_current
    step scripts/chart-test.sh ${long:+long}
}

macos() {
    await_all
    step scripts/check-macos.sh
}

msrv() {
    await_all
    step scripts/check-msrv.sh
}

compiled=
for part in "${parts[@]}"; do
    case $part in
    format) must cargo fmt --all --check ;;
    # What scripts/dev.sh builds. It is a part of `compile`, which adds the tests.
    build) must cargo build --workspace --bin roost --example grpc ;;
    compile | test)
        [ "$compiled" ] || must cargo test --workspace --no-run
        compiled=yes
        [ "$part" = compile ] || tests
        ;;
    *) "$part" ;;
    esac
done
await_all
# What a reader of the README and the manual pastes. It runs alone, because those commands do not retry if a node is stalled by
# the tests that fill its disk or its memory.
if [[ " ${parts[*]} " == *" documents "* ]]; then
    step scripts/readme.sh
fi
if [ -e "$out/report.html" ] && [[ " ${parts[*]} " == *" chaos "* ]]; then
    if [ -n "$browser" ]; then step picture; else echo "check: no browser, so the report is not looked at"; fi
fi
# Measures whether an overloaded cluster still does most of its work. It runs alone, and only in a long run, because the result
# depends on the machine. It needs an optimized build: on its share of a core, a debug build is overloaded by the smallest storm.
# The same holds for the trials with a slow member, whose clients have to keep up their rate.
if [ "$long" ] && [[ " ${parts[*]} " == *" chaos "* ]]; then
    build_optimized && step scripts/bench/storm.py --binary "$target/release/roost" --ratio --share 0.3
    step scripts/bench/slow_member.py "$target/release/roost" --only long-snapshot brief-block never-keeps-up
fi
report
