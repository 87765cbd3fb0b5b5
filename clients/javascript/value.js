// Follows a single value: that of a key, a znode, or the holder of a lock.

import { lockUrl } from "./lock.js";
import { CONFIRMED, Subscription, Watch } from "./watch.js";

/**
 * Returns the URL that streams a key or, if `name` is a path and no store is given, a znode.
 *
 * @param {string} name
 * @param {{store?: string, namespace?: string}} options
 * @returns {string}
 */
export function valueUrl(name, { store, namespace }) {
  if (!store && !namespace && name.startsWith("/")) {
    return `/v1/watch?${new URLSearchParams({ watch: `data:${name}`, ...CONFIRMED })}`;
  }

  store ??= namespace ? "nacos" : "consul";
  return `/v1/key?${new URLSearchParams({ store, key: name, watch: "true", ...CONFIRMED, ...(namespace && { namespace }) })}`;
}

/**
 * Returns the URL that streams the holders of a lock.
 *
 * @param {string} path
 * @returns {string}
 */
export function holderUrl(path) {
  return `${lockUrl(path)}?${new URLSearchParams({ watch: "true", ...CONFIRMED })}`;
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
  value = null;
  /** The value in a form that can be compared. */
  fingerprint = "";

  /**
   * @param {string} event
   * @param {any} data
   */
  take(event, data) {
    if (event === "message" && "holder" in data) this.#update(data.holder && (data.holder.value ?? { data: "" }));
    else if (event === "message") this.#update(data.value);
    else if (event === "snapshot") this.#update(data.watches[0].znodes[0]);
    else if (event === "change") this.#update(data.changes.at(-1).kind === "deleted" ? null : data.changes.at(-1));
    else if (event === "stale") throw new Error("the node has lost its quorum");
  }

  /** @param {{data: string | null, encoding?: string} | null | undefined} payload */
  #update(payload) {
    this.value = decode(payload);
    this.fingerprint = payload ? `${payload.encoding}:${payload.data}` : "";
    this.confirm();
  }
}

/** A value that is kept up to date in the background, from its first use until `close`. */
export class FollowedValue {
  #subscription;

  /**
   * @param {string} url
   * @param {import("./settings.js").Settings} settings
   */
  constructor(url, settings) {
    this.#subscription = new Subscription(url, settings, (...target) => new ValueWatch(...target));
  }

  /** Whether no node currently confirms the value. */
  get stale() {
    return this.#subscription.stale;
  }

  /**
   * Returns the latest value. Waits only for the first one, for at most `timeout` ms.
   *
   * @param {number} [timeout]
   */
  async get(timeout) {
    await this.#subscription.waitForState(timeout);
    return this.#subscription.watch.value;
  }

  /** Yields the current value, and then each different one. A slow loop skips to the latest value. */
  async *[Symbol.asyncIterator]() {
    await this.get();

    const { watch } = this.#subscription;
    let last;
    while (!this.#subscription.isClosed) {
      if (watch.fingerprint === last) {
        await this.#subscription.waitForChange();
      } else {
        last = watch.fingerprint;
        yield watch.value;
      }
    }
  }

  /** Stops following the value, and ends all loops over it. */
  close() {
    this.#subscription.close();
  }
}
