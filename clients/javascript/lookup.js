// Looks up the addresses of a name, also if the name server is slow.

import dns from "node:dns";

// How many lookups of one name can be in progress. A second one makes up for a lost packet. Further ones would queue up in
// the thread pool, where they cannot be cancelled.
const LOOKUPS_MAX = 2;

/** @typedef {(error: Error | null, found: dns.LookupAddress[]) => void} Listener */

/** @type {Map<string, {running: number, listeners: Listener[]}>} */
const lookups = new Map();

/**
 * Passes the next result for `name` to `listener`. That can come from an earlier lookup, whose attempt has been replaced.
 *
 * @param {string} name
 * @param {dns.LookupOptions} options
 * @param {Listener} listener
 */
export function lookUp(name, options, listener) {
  const shared = lookups.get(name) ?? { running: 0, listeners: [] };
  lookups.set(name, shared);
  shared.listeners.push(listener);
  if (shared.running >= LOOKUPS_MAX) return;

  shared.running++;
  dns.lookup(name, { ...options, all: true }, (error, found) => {
    if (--shared.running === 0) lookups.delete(name);
    for (const waiting of shared.listeners.splice(0)) waiting(error, found);
  });
}
