#!/bin/sh
# Waits until the name $1 has no pods left. A pod on a machine that is gone never leaves, so give up
# after two minutes.
for _ in $(seq 120); do
    getent hosts "$1" || exit 0
    sleep 1
done
