// The entry point to one cluster.

import { onAbort } from "./cancellation.js";
import { FollowedChildren, FollowedTree } from "./children.js";
import { RoostError } from "./errors.js";
import { Lock } from "./lock.js";
import { Registration } from "./registration.js";
import { Registry } from "./registry.js";
import { sharedService } from "./service.js";
import { Session } from "./session.js";
import { environmentSettings, splitEndpoints } from "./settings.js";
import { pathOf } from "./stream.js";
import { Tree } from "./tree.js";
import { FollowedValue, holderTarget, valueTarget } from "./value.js";

/**
 * @param {import("./roost.js").ClientOptions} options
 * @returns {import("./settings.js").Settings}
 */
function resolveSettings({ endpoints, auth, authFile, ca, cert, key, ...unknown }) {
  // A misspelled option would silently lead to the cluster of the environment.
  if (Object.keys(unknown).length) {
    throw new TypeError("expected an object with the options endpoints, auth, authFile, ca, cert, key or timeout");
  }

  // The credentials of the environment must never go to another cluster.
  const settings = endpoints === undefined ? environmentSettings() : { endpoints: splitEndpoints(endpoints) };
  if (!settings.endpoints.length) throw new RoostError("bad_endpoint", "`endpoints` is empty: expected at least one HOST:PORT");
  if (auth !== undefined || authFile !== undefined) Object.assign(settings, { auth, authFile });
  if (cert !== undefined || key !== undefined) Object.assign(settings, { cert: cert ?? settings.cert, key });
  return { ...settings, ca: ca ?? settings.ca };
}

/** A client of one cluster. It connects when it is used, and does not keep the process alive. */
export class Client extends Tree {
  #settings;
  #timeout;
  #registry;
  #closed;
  /** @type {Set<() => Promise<unknown>>} What ends each of the client's sessions, locks and registrations. */
  #closers = new Set();
  /** @type {Set<import("./service.js").Service>} */
  #services = new Set();

  /** @param {import("./roost.js").ClientOptions} options */
  constructor({ timeout = 15_000, ...options } = {}) {
    const settings = resolveSettings(options);
    const registry = new Registry(settings);
    const closed = new AbortController();
    super(registry, timeout, { closed: closed.signal });

    this.#registry = registry;
    this.#closed = closed;
    this.#settings = settings;
    this.#timeout = timeout;
  }

  /** @param {{ttl?: number, signal?: AbortSignal}} options */
  session({ ttl = 15_000, signal } = {}) {
    return this.#adopt(signal, either => Session.open(this.#settings, this.#timeout, ttl, either), session => session.close());
  }

  /**
   * Opens a session or a lock, which ends with this client.
   *
   * @template {Session | Lock} T
   * @param {AbortSignal | undefined} signal
   * @param {(signal: AbortSignal) => Promise<T>} open
   * @param {(resource: T) => Promise<void>} close
   */
  async #adopt(signal, open, close) {
    const signals = [signal, this.#closed.signal].filter(Boolean);
    for (const given of signals) given.throwIfAborted();
    const either = new AbortController();
    const opening = open(either.signal).finally(onAbort(signals, reason => either.abort(reason)));

    const closer = () => opening.then(close, () => {});
    const forget = () => this.#closers.delete(closer);
    this.#closers.add(closer);
    opening.then(resource => resource.signal.addEventListener("abort", forget), forget);
    return opening;
  }

  /** @param {boolean} [allowsStale] */
  #scope(allowsStale) {
    return { settings: this.#settings, allowsStale, closed: this.#closed.signal };
  }

  /** @type {typeof import("./roost.js").followChildren} */
  followChildren(path, { allowStale = false } = {}) {
    return new FollowedChildren(path, this.#scope(allowStale));
  }

  /** @type {typeof import("./roost.js").followTree} */
  followTree(path, { allowStale = false } = {}) {
    return new FollowedTree(path, this.#scope(allowStale));
  }

  /** @type {typeof import("./roost.js").follow} */
  follow(name, options = {}) {
    return new FollowedValue(valueTarget(name, options), this.#scope(options.allowStale ?? false));
  }

  /** @type {typeof import("./roost.js").followHolder} */
  followHolder(path) {
    return new FollowedValue(holderTarget(path), this.#scope());
  }

  /** @type {typeof import("./roost.js").lock} */
  lock(path, options = {}) {
    const acquire = signal => Lock.acquire(path, { ...options, signal }, this.#settings, this.#timeout);
    return this.#adopt(options.signal, acquire, lock => lock.release());
  }

  /** @type {typeof import("./roost.js").register} */
  async register(name, { namespace, ttl = 15_000, timeout, ...fields }) {
    this.#closed.signal.throwIfAborted();
    const registration = new Registration(pathOf(name, namespace), fields, ttl, this.#settings);
    const closer = () => registration.close();
    this.#closers.add(closer);

    try {
      await registration.start(timeout);
      this.#closed.signal.throwIfAborted();
    } catch (error) {
      await registration.close();
      throw error;
    } finally {
      registration.running?.then(() => this.#closers.delete(closer));
    }
    return registration;
  }

  /** @type {typeof import("./roost.js").service} */
  service(name, options = {}) {
    this.#closed.signal.throwIfAborted();
    const service = sharedService(name, options, this.#settings);
    if (!this.#services.has(service)) service.clients++;
    this.#services.add(service);
    return service;
  }

  /** Ends this client's calls, subscriptions, sessions, locks and registrations, and closes the idle connections. */
  async close() {
    this.#closed.abort(new RoostError("closed", "the client is closed"));

    // Clients with equal settings share their services.
    for (const service of this.#services) {
      if (--service.clients === 0) service.close();
    }
    this.#services.clear();

    await Promise.all([...this.#closers].map(close => close()));
    this.#registry.close();
  }

  [Symbol.asyncDispose ?? Symbol.for("Symbol.asyncDispose")]() {
    return this.close();
  }
}
