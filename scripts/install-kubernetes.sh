#!/usr/bin/env bash
# Installs Helm and a Kubernetes control plane from conda-forge into the target directory, and prints
# the directory of their programs. Needs micromamba. Nothing is started.
set -euo pipefail
cd "$(dirname "$0")/.."
work=$(realpath -m "${CARGO_TARGET_DIR:-target}/kubernetes")
mkdir -p "$work"

# Several runs may begin at the same time.
exec 7>"$work/lock"
flock 7

programs=(etcd=3.4.16 kubernetes-client=1.34.3 kubernetes-helm=4.2.0 kubernetes-server=1.34.3)
if [ "${programs[*]}" != "$(cat "$work/installed" 2>/dev/null)" ]; then
    rm -rf "$work/programs"
    micromamba create --yes --quiet --prefix "$work/programs" --override-channels --channel conda-forge "${programs[@]}" >&2
    echo "${programs[*]}" >"$work/installed"
fi
echo "$work/programs/bin"
