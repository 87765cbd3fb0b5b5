// The entry point to one cluster.

import { FollowedChildren } from "./children.js";
import { RoostError } from "./errors.js";
import { Lock } from "./lock.js";
import { Registration } from "./registration.js";
import { sharedService } from "./service.js";
import { Session } from "./session.js";
import { environmentSettings, splitEndpoints } from "./settings.js";
import { Registry, pathOf } from "./stream.js";
import { Tree } from "./tree.js";
import { FollowedValue, holderUrl, valueUrl } from "./value.js";

/**
 * @param {import("./roost.js").ClientOptions} options
 * @returns {import("./settings.js").Settings}
 */
function resolveSettings({ endpoints, auth, authFile, ca, ...unknown }) {
  // A misspelled option would silently lead to the cluster of the environment.
  if (Object.keys(unknown).length) {
    throw new TypeError("expected an object with the options endpoints, auth, authFile, ca or timeout");
  }

  // The credentials of the environment must never go to another cluster.
  const settings = endpoints === undefined ? environmentSettings() : { endpoints: splitEndpoints(endpoints) };
  if (!settings.endpoints.length) throw new RoostError("bad_endpoint", "`endpoints` is empty: expected at least one HOST:PORT");
  if (auth !== undefined || authFile !== undefined) Object.assign(settings, { auth, authFile });
  return { ...settings, ca: ca ?? settings.ca };
}

/** A client of one cluster. It connects when it is used, and does not keep the process alive. */
export class Client extends Tree {
  #settings;
  #timeout;

  /** @param {import("./roost.js").ClientOptions} options */
  constructor({ timeout = 15_000, ...options } = {}) {
    const settings = resolveSettings(options);
    super(new Registry(settings), timeout);
    this.#settings = settings;
    this.#timeout = timeout;
  }

  /** @param {{ttl?: number, signal?: AbortSignal}} options */
  session({ ttl = 15_000, signal } = {}) {
    return Session.open(this.#settings, this.#timeout, ttl, signal);
  }

  /** @type {typeof import("./roost.js").followChildren} */
  followChildren(path) {
    return new FollowedChildren(path, this.#settings);
  }

  /** @type {typeof import("./roost.js").follow} */
  follow(name, options = {}) {
    return new FollowedValue(valueUrl(name, options), this.#settings);
  }

  /** @type {typeof import("./roost.js").followHolder} */
  followHolder(path) {
    return new FollowedValue(holderUrl(path), this.#settings);
  }

  /** @type {typeof import("./roost.js").lock} */
  lock(path, options) {
    return Lock.acquire(path, options, this.#settings, this.#timeout);
  }

  /** @type {typeof import("./roost.js").register} */
  async register(name, { namespace, ttl = 15_000, timeout, ...fields }) {
    const registration = new Registration(pathOf(name, namespace), fields, ttl, this.#settings);
    try {
      await registration.start(timeout);
    } catch (error) {
      await registration.close();
      throw error;
    }
    return registration;
  }

  /** @type {typeof import("./roost.js").service} */
  service(name, options = {}) {
    return sharedService(name, options, this.#settings);
  }
}
