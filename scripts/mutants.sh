#!/usr/bin/env bash
# Checks that the tests find known bugs. Each patch in tests/mutants is a mutant: it plants one bug,
# in a copy of the source. Its header says which guarantee it breaks, and which tests must find it.
#
#     scripts/mutants.sh                     runs all mutants, which takes hours, as each is compiled
#     scripts/mutants.sh fence-is-ignored    runs only the named ones
#     scripts/mutants.sh --list              prints the names, one per line
#
# The simulation's generator gets 50 consecutive seeds to find a bug. The first one is random, and is
# printed. To repeat a run, set ROOST_SIM_FROM to it.
#
# A bug counts as found if a test, a seed or a checker of the chaos suite reports a failure, and
# passes without the bug. A run that hangs or aborts finds nothing. The script ends with a table of
# the results, and succeeds only if every bug was found.
set -uo pipefail
cd "$(dirname "$0")/.." || exit 1

readonly SEEDS=50
readonly patches=$PWD/tests/mutants

die() {
    echo "mutants: $*" >&2
    exit 1
}

list_mutants() {
    basename --suffix=.patch "$patches"/*.patch
}

# Prints the values of a field in the header of a mutant's patch.
header() { # MUTANT FIELD
    sed -n "/^--- /q; s/^$2: //p" "$patches/$1.patch"
}

if [ "${1:-}" = --list ]; then
    list_mutants
    exit
fi

mutants=("$@")
[ $# -gt 0 ] || mapfile -t mutants < <(list_mutants)
for mutant in "${mutants[@]}"; do
    [ -f "$patches/$mutant.patch" ] || die "there is no mutant named $mutant: --list prints the names"
done

first_seed=${ROOST_SIM_FROM:-$((RANDOM * 32768 + RANDOM))}
[[ $first_seed =~ ^(0|[1-9][0-9]{0,17})$ ]] || die "ROOST_SIM_FROM is $first_seed: expected a number"
echo "mutants: the search starts at seed $first_seed. To repeat it, set ROOST_SIM_FROM=$first_seed"

# The simulation's other tests keep their fixed seeds.
unset ROOST_SIM_FROM ROOST_SIM_SEED ROOST_SIM_SEEDS ROOST_SIM_SECONDS

# The copy has all tracked files, including their uncommitted changes.
work=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}")/mutants
log=$work/log
mkdir -p "$work/source" || exit 1
repository=$(git rev-parse --absolute-git-dir) || exit 1
state=$(git stash create)
cd "$work/source" || exit 1
export CARGO_TARGET_DIR=$work/target RUST_MIN_STACK=8388608 ROOST_FULL=1

git_in_copy() {
    GIT_INDEX_FILE=$work/index git --git-dir="$repository" --work-tree=. "$@"
}

# Removes any bug from the copy. It only writes the files that differ, so that little is recompiled.
restore_source() {
    git_in_copy read-tree --reset -u "${state:-HEAD}" || die "cannot copy the source"
}

# Runs `cargo test` for a suite, which is a file in tests/ or the unit tests of a package.
cargo_test() { # SUITE ARGUMENT...
    local target=(--workspace --test "$1")
    [[ $1 != roost-* ]] || target=(--package "$1" --lib)
    "${time_limit[@]}" cargo test "${target[@]}" "${@:2}" >"$log" 2>&1
}

build() { # SUITE
    local time_limit=()
    case $1 in
    generator | seed) cargo_test simulation --no-run ;;
    process) cargo build --package roost --package roost-jepsen --bins >"$log" 2>&1 ;;
    *) cargo_test "$1" --no-run ;;
    esac || {
        cat "$log" >&2
        return 1
    }
}

# The functions that run tests print their result, and return one of these.
readonly PASSED=0 FAILED=1 INCONCLUSIVE=2

# Judges a run by its exit status, and by the failures that it has reported.
judge() { # STATUS FAILURES
    if [ "$1" = 0 ]; then
        echo "nothing has failed"
        return $PASSED
    elif [ "$1" = 124 ]; then
        echo "the run hangs"
        return $INCONCLUSIVE
    elif [ -z "$2" ]; then
        echo "the run has aborted: $(tail -1 "$log")"
        return $INCONCLUSIVE
    fi
    echo "$2"
    return $FAILED
}

run_tests() { # SUITE [FILTER]
    local time_limit=(timeout 600) status
    cargo_test "$1" -- --include-ignored "${@:2}"
    status=$?

    if ! grep -q '^running [1-9]' "$log"; then
        echo "no test has run"
        return $INCONCLUSIVE
    fi
    judge $status "$(sed -n 's/^test \(.*\) \.\.\. FAILED/\1/p' "$log" | paste -sd ' ')"
}

run_seed() { # SEED
    ROOST_SIM_SEED=$1 run_tests simulation no_seed >"$work/result"
    case $? in
    "$PASSED") judge 0 '' ;;
    "$FAILED") judge 1 "$(sed -n "/^seed $1:/ { n; s/^ *//p; q }" "$log" | cut -c 1-120)" ;;
    *) cat "$work/result" && return $INCONCLUSIVE ;;
    esac
}

# Runs real nodes under the chaos suite, with a schedule from scripts/schedules.
run_process() { # TARGET:WORKLOAD:SCHEDULE
    local target workload schedule
    IFS=: read -r target workload schedule <<<"$1"
    timeout 300 "$CARGO_TARGET_DIR/debug/roost-jepsen" run --target "$target" --workload "$workload" \
        --timeout 2s --schedule "scripts/schedules/$schedule.txt" --out "$work/out" >"$log" 2>&1
    judge $? "$(sed -n 's/^  \(.*\): Violated.*/\1/p' "$log" | paste -sd ',')"
}

# Runs a check, which is a suite and an optional argument. Sets `result`.
run_check() { # SUITE [ARGUMENT]
    case $1 in
    seed) result=$(run_seed "$2") ;;
    process) result=$(run_process "$2") ;;
    *) result=$(run_tests "$@") ;;
    esac
}

# Tries seeds until one does not pass. Sets `result`, and sets `check` to that seed.
search() {
    local count status
    for ((count = 1; count <= SEEDS; count++)); do
        check=(seed $((first_seed + count - 1)))
        run_check "${check[@]}" && continue
        status=$?
        result="after $count of $SEEDS seeds: $result"
        return $status
    done

    check=(generator)
    result="none of $SEEDS seeds has failed"
    return $PASSED
}

table='' problems=0

add_row() { # MUTANT GUARANTEE CHECK RESULT
    local row="| $1 | $2 | \`$3\` | $4 |"
    echo "$row"
    table+=$row$'\n'
}

add_problem() { # MUTANT GUARANTEE CHECK RESULT
    add_row "$1" "$2" "$3" "**$4**"
    problems=$((problems + 1))
}

# The checks that have found a bug, one per line.
finders=''

for mutant in "${mutants[@]}"; do
    restore_source
    git_in_copy apply --unidiff-zero "$patches/$mutant.patch" || die "$mutant does not apply"
    guarantee=$(header "$mutant" Guarantee)

    mapfile -t checks < <(header "$mutant" 'Found by')
    for line in "${checks[@]}"; do
        read -ra check <<<"$line"
        build "${check[0]}" || die "$mutant does not compile"
        if [ "$line" = generator ]; then search; else run_check "${check[@]}"; fi

        if [ $? = $FAILED ]; then
            add_row "$mutant" "$guarantee" "${check[*]}" "found: $result"
            finders+=${check[*]}$'\n'
        else
            add_problem "$mutant" "$guarantee" "${check[*]}" "not found: $result"
        fi
    done
done

# A failure proves nothing if it also happens without the bug.
restore_source
mapfile -t checks < <(printf %s "$finders" | sort -u)
for line in "${checks[@]}"; do
    read -ra check <<<"$line"
    build "${check[0]}" || die "the source does not compile"
    run_check "${check[@]}" || add_problem "no mutant" '' "$line" "fails without a bug: $result"
done

printf '\n| Mutant | Guarantee | Check | Result |\n|---|---|---|---|\n%s\n' "$table"
[ $problems = 0 ] || die "$problems of the checks did not have the expected result"
echo "mutants: every bug was found"
