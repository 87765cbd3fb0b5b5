#!/usr/bin/env bash
# Prints the plain Kubernetes manifest. After a change to the Helm chart, run:
#
#     scripts/manifest.sh >packaging/kubernetes/roost-automatic.yaml
set -euo pipefail
cd "$(dirname "$0")/.."
tools=$(scripts/install-kubernetes.sh)

echo "# A secured cluster of three nodes, for any namespace. Replace the image roost:latest with yours before you apply it."
echo "# If you run the manifest of version 0.6 or earlier, first follow the steps in docs/reference/OPERATIONS_REFERENCE.md."
echo "# scripts/manifest.sh generates this file from the Helm chart."
"$tools/helm" template roost packaging/helm/roost | sed '/^# Source: /d; s/ *$//'
