#!/usr/bin/env bash
# Tests the Helm chart against a real API server and controller manager, with a stand-in for the
# kubelet. Needs root. It tests the binary that `cargo build` has made, or the one that ROOST names.
#
#     scripts/chart-test.sh                 the scenarios that CI runs
#     scripts/chart-test.sh long            all scenarios
#     scripts/chart-test.sh WORD...         the scenarios whose names contain one of the words
#     scripts/chart-test.sh run COMMAND...  a command such as `bash`, with helm and kubectl set up
#
# Released charts and binaries come from the Git history. In a copy of the sources, ROOST_CHECKOUT must name a clone.
# ROOST_0_6 to ROOST_0_12 and ROOST_LATEST can name existing binaries of releases. Set the numbered ones to nothing if
# no scenario needs them.
set -euo pipefail
cd "$(dirname "$0")/.."

if [ "$(id -u)" != 0 ]; then
    echo "chart-test: not root: the test of the Helm chart is skipped"
    exit 0
fi
for tool in unshare nsenter ip nft openssl python3 micromamba; do
    command -v "$tool" >/dev/null || { echo "chart-test: $tool is not installed" >&2; exit 1; }
done

ROOST=$(realpath -e "${ROOST:-${CARGO_TARGET_DIR:-target}/debug/roost}")
KUBERNETES_TOOLS=$(scripts/install-kubernetes.sh)
ROOST_CHECKOUT=${ROOST_CHECKOUT:-$PWD}
ROOST_LATEST=${ROOST_LATEST:-${ROOST_RELEASED:-$(cd "$ROOST_CHECKOUT" && scripts/released.sh)}}
if [ "${1:-}" = long ]; then ROOST_0_6=${ROOST_0_6-$(cd "$ROOST_CHECKOUT" && scripts/released.sh 6962eff)}; fi
# The scenarios that CI runs need only the latest release.
if [ $# -gt 0 ] && [ "$1" != run ]; then
    ROOST_0_7=${ROOST_0_7-$(cd "$ROOST_CHECKOUT" && scripts/released.sh 1a5b38c)}
    ROOST_0_8=${ROOST_0_8-$(cd "$ROOST_CHECKOUT" && scripts/released.sh 3a080c1)}
    ROOST_0_9=${ROOST_0_9-$(cd "$ROOST_CHECKOUT" && scripts/released.sh 1331344)}
    ROOST_0_10=${ROOST_0_10-$(cd "$ROOST_CHECKOUT" && scripts/released.sh 295d881)}
    ROOST_0_11=${ROOST_0_11-$(cd "$ROOST_CHECKOUT" && scripts/released.sh e4cd17c)}
    ROOST_0_12=${ROOST_0_12-$(cd "$ROOST_CHECKOUT" && scripts/released.sh 4d65958)}
fi
export ROOST ROOST_0_6 ROOST_0_7 ROOST_0_8 ROOST_0_9 ROOST_0_10 ROOST_0_11 ROOST_0_12
export ROOST_LATEST ROOST_CHECKOUT KUBERNETES_TOOLS

# The test has its own network, and all its processes, mounts and files disappear when it exits.
exec unshare --mount --net --pid --fork --kill-child --mount-proc python3 -B -u tests/kubernetes/main.py "$@"
