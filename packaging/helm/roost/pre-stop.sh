#!/bin/sh
# Keep serving until the proxies have stopped routing to this pod. Each pod waits for a different
# time, so that pods which terminate together do not count on each other in the check below.
sleep $((DRAIN_SECONDS + 2 * ${POD_NAME##*-}))

# Wait until the others have a quorum without this node. A node that is not a member has no id.
began=$(date +%s)
last_needed=$began
next_report=$began
failures=0
while node=$(sed 's/.*"node":\([0-9]*\).*/\1/' /var/lib/roost/member); do
    if roost restart-check --node "$node" --timeout 4s; then break; fi

    # There is nothing to protect if the cluster is down anyway.
    if roost status --timeout 4s; then failures=0; else failures=$((failures + 1)); fi
    if [ "$failures" -ge 2 ]; then break; fi

    # If all pods are terminating, as after `helm uninstall`, they would only wait for each other.
    now=$(date +%s)
    if getent hosts "$READY_HOST"; then last_needed=$now; fi
    if [ $((now - last_needed)) -ge 60 ] || [ $((now - began)) -ge "$WAIT_SECONDS" ]; then break; fi

    # Kubernetes discards a hook's output, so write to the container's log.
    if [ "$now" -ge "$next_report" ]; then
        next_report=$((now + 60))
        echo "$POD_NAME keeps running, because the cluster would lose its quorum without it." \
            "Repair or delete the pod that is down: see docs/operations/KUBERNETES.md#upgrade" >>/proc/1/fd/2
    fi
    sleep 1
done
exit 0
