// Ties operations on znodes to one acquisition of a lock.

import { LockLost, Unavailable } from "./errors.js";

/** Makes the cluster apply writes only while a token holds its lock. */
export class Fence {
  #path;
  #token;
  #lease;

  /**
   * @param {string} path
   * @param {number} token
   * @param {import("./lease.js").Lease} lease
   */
  constructor(path, token, lease) {
    this.#path = path;
    this.#token = token;
    this.#lease = lease;
  }

  get signal() {
    return this.#lease.signal;
  }

  /** @param {string} url */
  addTo(url) {
    return `${url}${url.includes("?") ? "&" : "?"}fence=${encodeURIComponent(`${this.#token}:${this.#path}`)}`;
  }

  /**
   * Throws `LockLost` if the loss of the lock is why a call has failed.
   *
   * @param {any} error
   * @param {import("./write.js").Write} [write]
   */
  throwIfLost(error, write) {
    // Without a status, the error may be the reason of another lock's signal.
    const isRejected = error instanceof LockLost && error.status === 409;
    const isInterrupted = error === this.signal.reason || error instanceof Unavailable;
    if (isRejected) this.#lease.lose();
    else if (!isInterrupted || !this.signal.aborted) return;

    const outcomeUnknown = write?.outcomeUnknown ?? false;
    const outcome = outcomeUnknown ? "may have been applied, but only while the lock was held" : "was not applied";
    const message = `the lock ${this.#path} was released or may be lost${write ? `: the write ${outcome}` : ""}`;
    throw Object.assign(new LockLost("lock_lost", message), { outcomeUnknown, cause: error });
  }
}
