#!/bin/sh
# Merges the secret settings with the chart's, and starts the node. The first line with a key wins.
set -eu
umask 077

# An IPv6 socket also accepts IPv4 connections, but cannot be opened if the machine lacks IPv6.
case $POD_IP in
*:*) SETTINGS=$(printf '%s\n' "$SETTINGS" | sed 's/\.listen = "0\.0\.0\.0:/.listen = "[::]:/') ;;
esac

# A tag such as `latest` does not tell the chart that the image would reject this key.
case $(roost --version) in
"roost 0."[0-9].*) SETTINGS=$(printf '%s\n' "$SETTINGS" | sed '/^zk\.session_timeout_ms_min = 4000$/d') ;;
esac

printf '%s\n' "$SETTINGS" | awk -F ' *=' '!seen[$1]++' /etc/roost/secrets.toml - >/run/roost/node.toml
exec roost serve --config /run/roost/node.toml
