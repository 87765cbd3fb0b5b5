// Follows a single value: that of a key, a znode, or the holder of a lock.

import { lockUrl } from "./lock.js";
import { znodeTarget } from "./target.js";
import { Followed, Watch } from "./watch.js";

/**
 * Returns the target for a key or, if `name` is a path and no store is given, a znode.
 *
 * @param {string} name
 * @param {{store?: string, namespace?: string}} options
 * @returns {string}
 */
export function valueTarget(name, { store, namespace }) {
  if (!store && !namespace && name.startsWith("/")) return znodeTarget("data", name);

  store ??= namespace ? "nacos" : "consul";
  return `/v1/key?${new URLSearchParams({ store, key: name, watch: "true", ...(namespace && { namespace }) })}`;
}

/**
 * Returns the target for the holders of a lock.
 *
 * @param {string} path
 * @returns {string}
 */
export function holderTarget(path) {
  return `${lockUrl(path)}?watch=true`;
}

/**
 * @param {{data: string | null, encoding?: string} | null | undefined} payload
 * @returns {string | Buffer | null}
 */
function decode(payload) {
  if (!payload) return null;
  return payload.encoding === "base64" ? Buffer.from(payload.data, "base64") : (payload.data ?? "");
}

class ValueWatch extends Watch {
  /** @type {string | Buffer | null} */
  state = null;
  /** The value in a form that can be compared. */
  revision = "";

  /** @param {Array<{data: string | null, encoding?: string}>} znodes */
  replace([payload]) {
    this.state = decode(payload);
    this.revision = payload ? `${payload.encoding}:${payload.data}` : "";
    this.notify();
  }

  /** @param {any[]} changes */
  apply(changes) {
    this.replace(changes.at(-1).kind === "deleted" ? [] : changes.slice(-1));
  }
}

/** A value that is kept up to date in the background. */
export class FollowedValue extends Followed {
  /**
   * @param {string} target
   * @param {import("./watch.js").Scope} scope
   */
  constructor(target, scope) {
    super(new ValueWatch(target, scope));
  }

  /** Yields the current value, and then each different one. A slow loop skips to the latest value. */
  [Symbol.asyncIterator]() {
    return Followed.loop(this, watch => watch.states());
  }
}
