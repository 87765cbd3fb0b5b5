// Looks up the names of a cluster's endpoints, and remembers the results for when the name server fails.

import dns from "node:dns";
import net from "node:net";
import { setTimeout as delay } from "node:timers/promises";

// How many clusters a process remembers for its future clients.
const CLUSTERS_MAX = 64;
// The pause before each lookup in the background. A lookup cannot be cancelled and keeps the process alive, so a program that
// is about to exit must not start one.
const PREFETCH_PAUSE_MS = 500;
// The options with which Node.js itself looks up the host of a connection.
const LOOKUP_OPTIONS = { all: true, hints: process.platform === "win32" ? 0 : dns.ADDRCONFIG };

/** @type {(url: URL) => string} */
export const hostOf = url => url.hostname.replace(/^\[|\]$/g, "");

/** What this process knows about one list of endpoints. */
export class Names {
  /** @type {Map<string, Names>} */
  static #shared = new Map();

  /** @type {string | undefined} The ID in the latest response. A node at an old address must have the same one. */
  clusterId;
  /** @type {Map<string, string[]>} */
  #lastAddresses = new Map();
  /** @type {Map<string, {result: Promise<string[]>, startedAt: number, repeat?: () => void}>} */
  #lookups = new Map();
  #isPrefetching = false;

  /**
   * Returns the same object for the same endpoints.
   *
   * @param {string[]} endpoints
   */
  static of(endpoints) {
    const key = endpoints.toSorted().join();
    const names = Names.#shared.get(key) ?? new Names();
    Names.#shared.delete(key);
    Names.#shared.set(key, names);
    if (Names.#shared.size > CLUSTERS_MAX) Names.#shared.delete(Names.#shared.keys().next().value);
    return names;
  }

  /**
   * Returns the last result for a name, provided that there is a cluster ID to verify it with.
   *
   * @type {(host: string) => string[]}
   */
  oldAddresses(host) {
    return (this.clusterId && this.#lastAddresses.get(host)) || [];
  }

  /**
   * Returns how many ms ago the lookup in progress began, or 0 if there is none.
   *
   * @type {(host: string) => number}
   */
  lookupAge(host) {
    const running = this.#lookups.get(host);
    return running ? performance.now() - running.startedAt : 0;
  }

  /**
   * Joins the lookup in progress, or starts one.
   *
   * @type {(host: string) => Promise<string[]>}
   */
  async lookUp(host) {
    if (net.isIP(host)) return [host];

    const running = this.#lookups.get(host);
    if (running) {
      // With nothing to fall back on, a second query makes up for a lost packet. Further ones would queue up in the thread pool.
      if (!this.oldAddresses(host).length) running.repeat?.();
      running.repeat = undefined;
      return running.result;
    }

    let query = () => {};
    const result = new Promise((resolve, reject) => {
      query = () => void this.#resolve(host).then(resolve, reject);
    }).finally(() => this.#lookups.delete(host));
    this.#lookups.set(host, { result, startedAt: performance.now(), repeat: query });
    query();
    return result;
  }

  /** @type {(host: string) => Promise<string[]>} */
  async #resolve(host) {
    const entries = await new Promise((resolve, reject) => {
      dns.lookup(host, { ...LOOKUP_OPTIONS }, (error, found) => (error ? reject(error) : resolve(found)));
    });
    if (!entries.length) throw new Error(`${host} has no address`);

    const addresses = entries.map(({ address }) => address);
    this.#lastAddresses.set(host, addresses);
    return addresses;
  }

  /**
   * Looks up the names without a result, so that a failover needs no name server. It takes one at a time, because the
   * application's lookups share the same few threads.
   *
   * @param {string[]} hosts
   */
  async prefetch(hosts) {
    if (this.#isPrefetching) return;
    this.#isPrefetching = true;

    for (const host of hosts) {
      if (net.isIP(host) || this.#lastAddresses.has(host)) continue;
      await delay(PREFETCH_PAUSE_MS, undefined, { ref: false });
      await this.lookUp(host).catch(() => {});
    }
    this.#isPrefetching = false;
  }
}
