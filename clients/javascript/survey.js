// Finds the node with the newest state in a cluster that may have lost its quorum.

import { json } from "node:stream/consumers";

import { Connection } from "./connection.js";
import { HEAD_START_MS } from "./dialer.js";
import { hostOf } from "./names.js";
import { sleep } from "./stream.js";

// How long the nodes have to say how new their states are.
const SURVEY_MS = 1_000;
// A node whose state a quorum has confirmed within this time is as good as any other.
const CURRENT_MS = 500;

const VERSION = { method: "GET", url: "/v1/version?consistency=stale", isStream: true };

/**
 * Asks all nodes at once, and returns the best one that responds in time.
 *
 * @param {import("./registry.js").Registry} registry
 * @returns {Promise<import("./failures.js").Node | undefined>}
 */
export async function findNewest(registry) {
  const deadline = sleep(SURVEY_MS);
  const states = [];

  const ask = async node => {
    const connection = new Connection(node);
    deadline.then(() => connection.close());
    const response = await connection.exchange(registry, VERSION);
    const age = Number(response.headers["roost-age-ms"] ?? Number.MAX_SAFE_INTEGER);
    states.push({ zxid: (await json(response)).zxid, age, node: connection.node });
  };
  const askEachAddress = async endpoint => {
    const lookup = registry.names.lookUp(hostOf(registry.urls.get(endpoint))).catch(() => undefined);
    // A connection without an address can fall back to an old one.
    const fallback = Promise.race([lookup, sleep(HEAD_START_MS)]).then(found => found || ask({ endpoint }));
    const current = lookup.then((found = []) => Promise.allSettled(found.map(address => ask({ endpoint, address }))));
    await Promise.allSettled([fallback, current]);
  };
  await Promise.race([Promise.allSettled(registry.endpoints.map(askEachAddress)), deadline]);

  // The clients of a node that is cut off must not all move to the leader.
  const current = states.filter(({ age }) => age <= CURRENT_MS);
  const [newest] = states.sort((a, b) => b.zxid - a.zxid || a.age - b.age);
  return (current[Math.floor(Math.random() * current.length)] ?? newest)?.node;
}
