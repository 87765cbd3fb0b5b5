#!/bin/sh
# Merges the secret settings with the chart's, and starts the node. The first line with a key wins.
set -eu
umask 077
printf '%s\n' "$SETTINGS" | awk -F ' *=' '!seen[$1]++' /etc/roost/secrets.toml - >/run/roost/node.toml
exec roost serve --config /run/roost/node.toml
