#!/usr/bin/env bash
# Applies one patch of tests/mutants after the other to a copy of the source, and runs the part of the tests that has to find this bug.
# The last lines are a table: what found each bug, and how fast. The exit code is 0 only if every one was found, and the same tests pass
# without one.
#
#     scripts/mutants.sh            all of them, which takes hours: each changes a crate, and those above it are compiled again
#     scripts/mutants.sh M05 M20    only these
#
# A bug is found when a test, a seed or a promise says so by its name; a run that hangs, or fails without a name, finds nothing.
# M02 needs root and loop devices, as the power cuts do.
set -uo pipefail
cd "$(dirname "$0")/.." || exit 1

# Bug, tests, a part of their names, what it is. Tests are a package or a file of tests/. `process` is the built program under the chaos
# suite, with a target, a workload and a schedule of scripts/schedules. `generator` is the simulation's search, with a
# seed that has found the bug. If the generator changes, apply the patch and run scripts/simulate.sh to find another.
mutants='
M01 generator 8084 acknowledged before the log is synced
M02 powercut - a commit ends without fdatasync
M03 simulation voted the vote is not saved
M05 generator 1064 a linearizable read of the local state
M05 process roost:register:stale a linearizable read of the local state
M06 simulation stood_still a linearizable read under a lease
M07 zookeeper after_a_sync sync does not ask a majority
M07 process roost-zk:register:stale sync does not ask a majority
M09 cluster membership_received who installs a snapshot keeps the members that it knew
M11 generator 1064 snapshots leave out sessions
M13 roost-cluster storage:: checksums of the log are not checked
M14 roost-cluster storage:: after a failed commit the log goes on
M15 generator 1000 nodes apply something of their own
M16 roost-cluster storage:: a failed commit is reported as done
M17 generator 1000 a node that does not lead expires sessions
M17 process roost:lock:lead a node that does not lead expires sessions
M19 generator 1010 a new leader trusts the deadlines it has
M20 simulation outlives what a deposed leader decided about sessions counts
M21 zookeeper keep_a_session_alive requests do not keep a session alive
M22 generator 1000 an ephemeral survives its session
M23 zookeeper sessions:: who comes back gets another session
M24 simulation wall_clock the wall clock decides
M25 roost-core watch::tests::model a subscriber that is too slow misses something
M26 generator 1000 an event is sent twice
M27 generator 1009 a client that resumes gets old events again
M27 process roost:watch:stale a client that resumes gets old events again
M28 generator 1000 deletions are not sent
M30 zookeeper watches:: a client that reconnects does not get the events that it missed
M31 roost-core watch::tests::model the bookmark runs ahead of the events
M32 generator 1000 half of a multi that fails stays
M33 model - sequence numbers are counts of children
M34 model - the version is not checked when it counts
M35 generator 1010 what is sent again is done again
M36 zookeeper with_a_newer_zxid a client that has seen more than the node is let in
M38 simulation unseat no vote before the vote
M39 roost-jepsen ap::careful newer than what anybody has said, not than this instance
M40 roost-jepsen ap::careful removals are forgotten
M41 zookeeper pacing:: a held event comes after the reply that shows the state
M42 simulation receives_a_snapshot an older snapshot replaces a newer one
M43 generator 1309 a node sends an abandoned write however late it is
M44 generator 1048 a copy is applied after the result of its original was evicted
M45 generator 1010 stalls extend a dead session without a bound
M46 generator 4242 a long queue breaks its lanes, and starves some nodes
M47 generator 1820 the heartbeats of a client with many sessions are delayed
M48 generator 1002 a ZooKeeper request that arrives with its FIN is dropped
'
wanted=" $* "
rows=$(awk -v wanted="$wanted" -v all=$# 'NF && (all == 0 || index(wanted, " " $1 " "))' <<<"$mutants")
[ -n "$rows" ] || { echo "mutants: none is named $*" >&2; exit 1; }
rows="$(awk '{ print "none", $2, $3, "-" }' <<<"$rows" | sort -u)"$'\n'$rows

# The copy has all files that git tracks, as they are here. Only those that differ are written, so that little is compiled.
work=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}")/mutants
mkdir -p "$work/source" || exit 1
repository=$(git rev-parse --absolute-git-dir) || exit 1
state=$(git stash create)
cd "$work/source" || exit 1
in_copy() { GIT_INDEX_FILE=$work/index git --git-dir="$repository" --work-tree=. "$@"; }
export CARGO_TARGET_DIR=$work/target RUST_MIN_STACK=8388608 ROOST_FULL=1
log=$work/log

# Leaves this bug in the copy, and no other.
plant() {
    in_copy read-tree --reset -u "${state:-HEAD}" || exit 1
    [ "$1" = none ] || in_copy apply --unidiff-zero "tests/mutants/$1.patch" || exit 1
}

# Runs the program itself. Says which promise was broken.
try_process() {
    local target workload schedule code
    IFS=: read -r target workload schedule <<<"$1"
    timeout 300 "$CARGO_TARGET_DIR/debug/roost-jepsen" run --target "$target" --workload "$workload" --timeout 2s \
        --schedule "scripts/schedules/$schedule.txt" --out "$work/out" >"$log" 2>&1
    code=$?
    [ $code -ge 124 ] && { echo "hang"; return 2; }
    [ $code = 0 ] && { echo "nothing is found"; return 0; }
    grep -q ': Violated' "$log" || { echo "nothing is broken: $(tail -1 "$log")"; return 2; }
    sed -n 's/^  \(.*\): Violated.*/\1/p' "$log" | paste -sd ','
    return 1
}

# Runs some tests. Says how it went: found, or not.
try() { # FILTER CARGO_ARGUMENTS...
    local code found
    # shellcheck disable=SC2086
    timeout 600 cargo test "${@:2}" -- --include-ignored ${1#-} >"$log" 2>&1
    code=$?
    grep -q '^running 0 tests' "$log" && { echo "no tests are named $1"; return 2; }
    [ $code = 124 ] && { echo "hang"; return 2; }
    [ $code = 0 ] && { echo "nothing is found"; return 0; }
    found=$(sed -n 's/^test \(.*\) \.\.\. FAILED/\1/p; s/^seed \([0-9]*\):.*/seed \1/p' "$log" | paste -sd ' ')
    [ -n "$found" ] || { echo "it fails without a name"; return 2; }
    echo "$found"
    return 1
}

try_seed() {
    ROOST_SIM_SEED=$1 try no_seed --test simulation
}

table='' failed=0 planted=''
while read -r bug tests filter what; do
    [ "$bug" = "$planted" ] || plant "$bug"
    planted=$bug
    case $tests in
    process) build=(cargo build --package roost --package roost-jepsen --bins) run=(try_process "$filter") ;;
    generator) build=(cargo test --test simulation --no-run) run=(try_seed "$filter") ;;
    roost-*) build=(cargo test --package "$tests" --lib --no-run) run=(try "$filter" --package "$tests" --lib) ;;
    *) build=(cargo test --test "$tests" --no-run) run=(try "$filter" --test "$tests") ;;
    esac
    "${build[@]}" >"$log" 2>&1 || { cat "$log" >&2; echo "mutants: $bug does not compile" >&2; exit 1; }
    began=$EPOCHREALTIME
    by=$("${run[@]}")
    outcome=$?
    took=$(awk "BEGIN { printf \"%.1f\", $EPOCHREALTIME - $began }")
    [ $outcome = $([ "$bug" = none ] && echo 0 || echo 1) ] || failed=1
    row="| $bug | $what | \`$tests $filter\`: $by | $took |"
    echo "$row"
    table+="$row"$'\n'
done <<<"$rows"

printf '\n| bug | what | found by | s |\n|---|---|---|---|\n%s' "$table"
[ $failed = 0 ] && echo "every bug was found"
exit $failed
