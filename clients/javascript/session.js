// Sessions, which own ephemeral znodes.

import { once } from "node:events";

import { SessionExpired } from "./errors.js";
import { Lease } from "./lease.js";
import { Registry } from "./registry.js";
import { Tree } from "./tree.js";

/** A session that renews itself. It keeps the process alive until it is closed or lost. */
export class Session extends Tree {
  #lease;

  /**
   * @param {Registry} registry
   * @param {number} timeout
   * @param {Lease} lease
   */
  constructor(registry, timeout, lease) {
    super(registry, timeout, { lease });
    this.#lease = lease;
  }

  /**
   * @param {import("./settings.js").Settings} settings
   * @param {number} timeout
   * @param {number} ttl
   * @param {AbortSignal} [signal]
   */
  static async open(settings, timeout, ttl, signal) {
    const registry = new Registry(settings, { isLongLived: true });
    const lease = new Lease(registry, ttl, "the session", new SessionExpired("session_expired", "the session may be lost"));
    const session = new Session(registry, timeout, lease);

    try {
      await lease.open(timeout, signal);
      while (!lease.hold()) await lease.renew(signal);
      return session;
    } catch (error) {
      await session.close();
      throw error;
    }
  }

  get id() {
    return this.#lease.id;
  }

  get alive() {
    return !this.signal.aborted;
  }

  get signal() {
    return this.#lease.signal;
  }

  async waitLost() {
    const { signal } = this;
    if (!signal.aborted) await once(signal, "abort");
  }

  close() {
    return this.#lease.close(new SessionExpired("session_expired", "the session is closed"));
  }

  [Symbol.asyncDispose ?? Symbol.for("Symbol.asyncDispose")]() {
    return this.close();
  }
}
