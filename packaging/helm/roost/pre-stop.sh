#!/bin/sh
# Keep serving until the proxies have stopped routing to this pod. Each pod waits for a different
# time, so that pods which terminate together do not count on each other in the check below.
sleep $((DRAIN_SECONDS + 2 * ${POD_NAME##*-}))

# A node that is not a member has no such file.
node=$(sed 's/.*"node":\([0-9]*\).*/\1/' /var/lib/roost/member) || exit 0

# Wait until the others have a quorum without this node, unless the cluster is down anyway.
deadline=$(($(date +%s) + WAIT_SECONDS))
failures=0
until roost restart-check --node "$node" --timeout 4s; do
    if roost status --timeout 4s; then failures=0; else failures=$((failures + 1)); fi
    if [ "$failures" -ge 2 ] || [ "$(date +%s)" -ge "$deadline" ]; then exit 0; fi
    sleep 1
done
