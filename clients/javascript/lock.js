// Exclusive locks. Each one has a session of its own, so closing that session both releases the lock and cancels a wait.

import { STAGGER_MS_MAX, call, now } from "./calls.js";
import { LockLost, RoostError, Unavailable } from "./errors.js";
import { Fence } from "./fence.js";
import { Lease, SESSION_PATIENCE_MS } from "./lease.js";
import { Registry } from "./registry.js";
import { isSettledWithin } from "./stream.js";
import { Tree } from "./tree.js";

// How long one request waits in the lock's queue. A node that hangs meanwhile is only noticed afterwards.
const POLL_MS = 4_000;
// How long the cluster has to grant a free lock, even if the timeout is shorter.
const ACQUISITION_MS_MIN = 2_000;
// How long the client waits beyond its timeout, for the response that says whether it has left the queue.
const LAST_RESPONSE_MS = 500;

/**
 * Returns the URL path of the lock at `path`.
 *
 * @param {string} path
 * @returns {string}
 */
export function lockUrl(path) {
  // A URL would resolve `.` and `..`, and so name another lock.
  const names = typeof path === "string" && path.startsWith("/") ? path.slice(1).split("/") : [""];
  if (names.some(name => ["", ".", ".."].includes(name))) {
    throw new TypeError(`${JSON.stringify(path)} is not a path such as /locks/backup`);
  }
  return `/v1/locks/${names.map(encodeURIComponent).join("/")}`;
}

/**
 * A lock that this process has acquired. It keeps the process alive until it is released or lost.
 *
 * Its operations on znodes throw `LockLost` unless the lock is held, and the cluster applies their writes only while it is.
 */
export class Lock extends Tree {
  #acquisition;

  /**
   * @param {Registry} registry
   * @param {number} callTimeout
   * @param {Acquisition} acquisition
   */
  constructor(registry, callTimeout, acquisition) {
    const { path, token, lease } = acquisition;
    super(registry, callTimeout, { fence: new Fence(path, token, lease) });
    this.token = token;
    this.path = path;
    this.#acquisition = acquisition;
  }

  /**
   * Waits for the lock at `path`.
   *
   * @param {string} path
   * @param {import("./roost.js").LockOptions} options
   * @param {import("./settings.js").Settings} settings
   * @param {number} callTimeout The timeout of the lock's operations on znodes.
   * @returns {Promise<Lock>}
   */
  static async acquire(path, { value = "", ttl = 15_000, timeout = Infinity, signal } = {}, settings, callTimeout) {
    const registry = new Registry(settings, { isLongLived: true });
    const acquisition = new Acquisition(registry, path, ttl, timeout);
    await acquisition.acquire(Buffer.from(value), signal);
    return new Lock(registry, callTimeout, acquisition);
  }

  /** Whether this process can still be sure that it holds the lock. */
  get held() {
    return !this.signal.aborted;
  }

  /** A signal that is aborted when the lock is no longer held. */
  get signal() {
    return this.#acquisition.lease.signal;
  }

  /** Releases the lock. If no node responds in time, that continues in the background. */
  release() {
    return this.#acquisition.release();
  }

  [Symbol.asyncDispose ?? Symbol.for("Symbol.asyncDispose")]() {
    return this.release();
  }
}

/** One wait for a lock, and the session that then holds it. */
class Acquisition {
  /** The fencing token. */
  token = 0;

  #registry;
  #ttl;
  /** When the client leaves the queue, and when the call returns even if no node responds. */
  #giveUpAt;
  #returnAt;

  /**
   * @param {Registry} registry
   * @param {string} path
   * @param {number} ttl
   * @param {number} timeout
   */
  constructor(registry, path, ttl, timeout) {
    this.path = path;
    this.#registry = registry;
    this.#ttl = ttl;
    this.lease = this.#newLease();

    // A timeout of 0 only says that the client does not want to queue.
    this.#giveUpAt = now() + timeout;
    this.#returnAt = now() + (timeout ? Math.max(timeout, ACQUISITION_MS_MIN) + LAST_RESPONSE_MS : SESSION_PATIENCE_MS);
  }

  /**
   * @param {Buffer} value
   * @param {AbortSignal | undefined} signal
   */
  async acquire(value, signal) {
    try {
      await this.#wait(lockUrl(this.path), value, signal);
    } catch (error) {
      // The release continues in the background once the call has to return.
      await isSettledWithin(this.release(), this.#patience);
      throw error;
    }
  }

  release() {
    return this.lease.close(new RoostError("released", `the lock ${this.path} was released`));
  }

  get #patience() {
    return Math.min(Math.max(this.#returnAt - now(), 0), SESSION_PATIENCE_MS);
  }

  #newLease() {
    const subject = `the lock ${this.path}`;
    return new Lease(this.#registry, this.#ttl, subject, new LockLost("lock_lost", `${subject} may be lost`));
  }

  /**
   * Waits in the lock's queue.
   *
   * @param {string} url
   * @param {Buffer} body
   * @param {AbortSignal | undefined} signal
   */
  async #wait(url, body, signal) {
    await this.lease.open(this.#patience, signal);

    let isQueued = false;
    let reason = "the cluster responds too slowly";
    while (now() < this.#returnAt) {
      // The request that joins the queue does not wait, so that a node that hangs cannot delay a free lock.
      const left = Math.ceil(Math.max(this.#giveUpAt - now(), 0));
      const wait = isQueued ? Math.min(left, POLL_MS) : 0;
      const isLast = wait === left;
      isQueued = false;

      try {
        // The last request leaves the queue, or else the client could become the holder after it has given up.
        const query = `wait_ms=${wait}${isLast ? "" : "&keep_place=true"}`;
        const stagger = wait ? wait + STAGGER_MS_MAX : undefined;
        if (await this.#request(`${url}?${query}`, { body, stagger, signal })) return;
      } catch (error) {
        signal?.throwIfAborted();
        isQueued = error.code === "node_exists";
        reason = isQueued ? "another client holds it" : error.message;
        if (isQueued && isLast) break;

        // A client whose session has expired, or whose znode was deleted, starts again at the end of the queue.
        if (error.status === 410) this.lease.lose();
        else if (!isQueued && error.code !== "no_node" && !(error instanceof Unavailable)) throw error;
      }
    }
    throw new RoostError("timeout", `cannot acquire the lock ${this.path}: ${reason}`, 0, true);
  }

  /**
   * Asks for the lock. Returns false if the response is too old to prove anything.
   *
   * @param {string} url
   * @param {{body: Buffer, stagger?: number, signal?: AbortSignal}} options
   */
  async #request(url, { signal, ...request }) {
    if (this.lease.signal.aborted) this.lease = this.#newLease();
    if (!this.lease.id) await this.lease.open(this.#patience, signal);

    const options = { ...request, headers: this.lease.headers, timeout: this.#patience, signals: [signal] };
    const { body, sentAt } = await call(this.#registry, "POST", url, options);
    this.token = body.token;
    this.lease.confirm(sentAt);
    return this.lease.hold(body.zxid);
  }
}
