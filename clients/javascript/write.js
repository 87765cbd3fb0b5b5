// Keeps the copies of a write from being applied twice.
//
// The cluster recognizes a copy by its idempotency key, but only stores a limited number of results. Each copy therefore
// states a zxid up to which the write had not been applied. A cluster that has evicted newer results rejects the copy.

import { randomUUID } from "node:crypto";

// The errors that prove that one copy had no effect, without saying anything about the others.
const NOT_APPLIED = ["busy", "no_leader", "key_forgotten", "lock_lost"];

/** The key of one write, and what is known about its copies. */
export class Write {
  #key = randomUUID();
  /** @type {string | undefined} */
  #sentAfter;
  /** @type {Set<{sentAt: number}>} The copies that may have been applied. */
  #inDoubt = new Set();

  get outcomeUnknown() {
    return this.#inDoubt.size > 0;
  }

  /**
   * Returns the headers of the next copy. Only a zxid that was seen before the first copy counts.
   *
   * @param {string} seenZxid
   */
  headers(seenZxid) {
    this.#sentAfter ??= seenZxid;
    return { "Idempotency-Key": this.#key, "Roost-Sent-After": this.#sentAfter };
  }

  /** @param {{sentAt: number}} copy */
  noteSent(copy) {
    this.#inDoubt.add(copy);
  }

  /**
   * @param {{sentAt: number}} copy
   * @param {{code?: string}} error
   */
  noteError(copy, error) {
    if (NOT_APPLIED.includes(error.code)) this.#inDoubt.delete(copy);
  }

  /**
   * Moves on to the zxid of a `key_forgotten`, if the write cannot have been applied before it. Returns whether it did.
   *
   * @param {{zxid: string, rememberedMs: number}} error
   * @param {number} now
   */
  advance({ zxid, rememberedMs }, now) {
    if ([...this.#inDoubt].some(({ sentAt }) => now - sentAt >= rememberedMs)) return false;
    this.#sentAfter = zxid;
    return true;
  }
}
