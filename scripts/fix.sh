#!/usr/bin/env bash
# Repairs what can be repaired without thought: format, and lints that know their own remedy. Look at the difference.
set -euo pipefail
cd "$(dirname "$0")/.."

# check.sh runs Clippy with the same targets and directory, so the dependencies are checked only once.
cargo clippy --fix --allow-dirty --allow-staged --workspace --all-targets --target-dir "${CARGO_TARGET_DIR:-target}/static"
cargo fmt
scripts/lint/java.sh --fix

# The chart needs a copy, because some tools drop symbolic links when they package it.
cp config/monitoring/prometheus-rules.yml packaging/helm/roost/
