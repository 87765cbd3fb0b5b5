"""A primary that assigns shards to workers. Start several copies: one leads, and the others wait."""

import contextlib
import json

import roost

SHARDS = 4


def lead(lock: roost.Lock) -> None:
    for path in ("/shards/workers", "/shards/assignment"):
        with contextlib.suppress(roost.NodeExists):
            lock.create(path, parents=True)

    while True:
        workers = lock.children("/shards/workers")
        owners = [workers[shard % len(workers)] for shard in range(SHARDS)] if workers else []
        lock.set("/shards/assignment", json.dumps({"token": lock.token, "owners": owners}))
        lock.wait_lost(timeout=0.5)


while True:
    try:
        with roost.lock("/shards/primary", ttl=5) as lock:
            print("primary with token", lock.token, flush=True)
            lead(lock)
    except (roost.LockLost, roost.Unavailable) as error:
        print("running for election again:", error, flush=True)
