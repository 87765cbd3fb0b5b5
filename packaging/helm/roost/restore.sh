#!/bin/sh
# Creates the cluster from the backup $FILE, which is relative to the root of the volume.
set -eu
cd /backups
if [ "$FILE" = latest ]; then
    FILE=$(printf '%s\n' "$DIRECTORY"/[0-9]*Z.backup | tail -n 1)
fi
exec roost restore "$@" -- "$FILE"
