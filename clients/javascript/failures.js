// Remembers which nodes have failed, so that each new request of this process need not find out again.

// How long a failure is remembered. If it were for ever, a rolling restart would send all clients to the node that
// restarted first.
const MEMORY_MS = 60_000;

/** @typedef {{endpoint: string, address?: string}} Node One address of an endpoint, if that is known. */

/** @type {Map<string, Node & {failedAt: number}>} */
const failures = new Map();

/** @param {Node} node */
export const nodeKey = ({ endpoint, address }) => `${endpoint} ${address}`;

/** @param {Node} node */
export function recordFailure(node) {
  clearFailure(node);
  failures.set(nodeKey(node), { ...node, failedAt: performance.now() });
}

/** @param {Node} node */
export function clearFailure(node) {
  failures.delete(nodeKey(node));
  failures.delete(nodeKey({ endpoint: node.endpoint }));
}

/** @param {Node} node */
export function isFailing(node) {
  return performance.now() - (failures.get(nodeKey(node))?.failedAt ?? -Infinity) < MEMORY_MS;
}

/** Returns the endpoints and addresses that have failed, with the latest failure last. */
export function recentFailures() {
  for (const [key, { failedAt }] of failures) {
    if (performance.now() - failedAt >= MEMORY_MS) failures.delete(key);
  }
  return [...failures.values()];
}
