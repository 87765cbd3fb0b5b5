// Remembers which nodes have failed, so that each new request of this process need not find out again.

// How long a failure is remembered. If it were for ever, a rolling restart would send all clients to the node that
// restarted first.
const MEMORY_MS = 60_000;

/** @type {Map<string, {endpoint: string, address: string | undefined, failedAt: number}>} */
const failures = new Map();

/**
 * @param {string} endpoint
 * @param {string | undefined} address
 */
export function recordFailure(endpoint, address) {
  clearFailure(endpoint, address);
  failures.set(`${endpoint} ${address}`, { endpoint, address, failedAt: performance.now() });
}

/**
 * @param {string} endpoint
 * @param {string | undefined} address
 */
export function clearFailure(endpoint, address) {
  failures.delete(`${endpoint} ${address}`);
}

/** Returns the endpoints and addresses that have failed, with the latest failure last. */
export function recentFailures() {
  for (const [key, { failedAt }] of failures) {
    if (performance.now() - failedAt >= MEMORY_MS) failures.delete(key);
  }
  return [...failures.values()];
}
