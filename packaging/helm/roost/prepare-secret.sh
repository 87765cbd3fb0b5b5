#!/bin/sh
# Completes the Secret, unless the cluster exists and something has removed its secret from there.
set -eu
cd /etc/roost
if [ -e record ] && [ -e login ] && ! grep -qs '^ *cluster\.secret *=' secrets.toml; then
    printf '%s\n' "$RESET_MESSAGE" >&2
    exit 1
fi
exec roost prepare-secret "$@"
