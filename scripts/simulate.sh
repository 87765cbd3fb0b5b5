#!/usr/bin/env bash
# Runs the simulation with new seeds, on all cores, for a given number of minutes.
#
#     scripts/simulate.sh 10
#     scripts/simulate.sh 120 --release     takes longer to build, and runs faster
#
# Each failure prints the end of its timeline, and the command that repeats it. Further arguments go to `cargo test`.
set -euo pipefail
cd "$(dirname "$0")/.."

if ! [[ ${1:-} =~ ^[1-9][0-9]*$ ]]; then
    echo "usage: $0 MINUTES [CARGO_OPTION...]" >&2
    exit 2
fi

export ROOST_SIM_SECONDS=$(($1 * 60))
export ROOST_SIM_FROM=${ROOST_SIM_FROM:-$((RANDOM * 32768 + RANDOM))}
echo "simulate: the search starts at seed $ROOST_SIM_FROM"
exec cargo test --workspace --test simulation "${@:2}" -- no_seed --nocapture
