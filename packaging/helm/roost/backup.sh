#!/bin/sh
# Makes a backup, and deletes the oldest ones only if that has succeeded.
set -eu
mkdir -p "$DIRECTORY"
cd "$DIRECTORY"
roost backup "$@" "$(date -u +%Y%m%dT%H%M%SZ).backup"
printf '%s\n' [0-9]*Z.backup | head -n "-$KEEP" | xargs -r rm
