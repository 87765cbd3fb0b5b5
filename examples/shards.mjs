// A primary that assigns shards to workers. Start several copies: one leads, and the others wait.

import { setTimeout } from "node:timers/promises";
import * as roost from "roost-registry";

const SHARDS = 4;

/** @param {roost.Lock} lock */
async function lead(lock) {
  for (const path of ["/shards/workers", "/shards/assignment"]) {
    await lock.create(path, "", { parents: true }).catch(error => {
      if (!(error instanceof roost.NodeExists)) throw error;
    });
  }

  while (true) {
    const workers = await lock.children("/shards/workers");
    const owners = workers.length ? Array.from({ length: SHARDS }, (_, shard) => workers[shard % workers.length]) : [];
    await lock.set("/shards/assignment", JSON.stringify({ token: lock.token, owners }));
    await setTimeout(500);
  }
}

while (true) {
  try {
    const lock = await roost.lock("/shards/primary", { ttl: 5_000 });
    console.log("primary with token", lock.token);
    await lead(lock).finally(() => lock.release());
  } catch (error) {
    if (!(error instanceof roost.LockLost || error instanceof roost.Unavailable)) throw error;
    console.log("running for election again:", error.message);
  }
}
