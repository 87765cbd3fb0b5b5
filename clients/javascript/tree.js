// Reads and writes znodes.

import { call, now } from "./calls.js";
import { NoNode, NotEmpty } from "./errors.js";
import { Turns } from "./turns.js";
import { Write } from "./write.js";

// How often a recursive delete empties one znode in which others keep creating children.
const DELETE_ROUNDS_MAX = 10;
// As in ZooKeeper, this matches every version.
const ANY_VERSION = -1;

/** @typedef {import("./roost.js").CallOptions} CallOptions */
/** @typedef {CallOptions & {body?: object, headers?: object, write?: Write}} Request */

/** A znode at one moment. */
export class Znode {
  /** @param {{path: string, data?: string | null, encoding?: "utf8" | "base64", stat: import("./roost.js").Stat}} entry */
  constructor({ path, data, encoding, stat }) {
    this.path = path;
    this.name = path.split("/").at(-1);
    this.data = Buffer.from(data ?? "", encoding);
    this.version = stat.version;
    this.stat = stat;
  }

  get text() {
    return this.data.toString();
  }
}

/**
 * Returns `path` as part of a URL.
 *
 * @param {string} path
 */
export function quotePath(path) {
  // A URL or a proxy would resolve `.`, `..` and `//`, and so name another znode.
  if (typeof path !== "string" || !path.startsWith("/") || /\/\/|\/\.\.?(\/|$)/.test(path)) {
    throw new TypeError(`${JSON.stringify(path)} is not a path such as /config/color`);
  }
  return path.split("/").map(encodeURIComponent).join("/");
}

/** @param {string | Uint8Array} data */
function toBuffer(data) {
  if (typeof data === "string" || data instanceof Uint8Array) return Buffer.from(data);
  throw new TypeError(`the data of a znode must be a string or bytes, not ${typeof data}`);
}

/**
 * Rejects the remaining options. Ignoring a misspelt one would make a write unconditional, or a znode persistent.
 *
 * @param {object} others
 * @param {string} expected
 */
function rejectUnknown(others, expected) {
  const [name] = Object.keys(others);
  if (name !== undefined) throw new TypeError(`unknown option ${JSON.stringify(name)}: expected ${expected}`);
}

/**
 * Returns the signal of a write, and the header that makes it conditional.
 *
 * @param {CallOptions & {version?: number}} options
 */
function conditional(options) {
  // Other clients take the version as a plain argument. Ignoring it would make the write unconditional.
  if (typeof options !== "object") throw new TypeError(`expected options such as { version: ${options} }`);

  // A znode or its stat can serve as the options, so other properties are fine beside a version.
  const { version, signal, ...others } = options;
  if (version === ANY_VERSION) return { signal };
  if (version !== undefined) return { signal, headers: { "If-Match": `${version}` } };
  rejectUnknown(others, "version or signal");
  return { signal };
}

/** @param {unknown} error */
function nullIfMissing(error) {
  if (error instanceof NoNode) return null;
  throw error;
}

/** The operations on znodes. Reads are linearizable, and a write is applied once however often it is retried. */
export class Tree {
  #registry;
  #timeout;
  #lease;
  #fence;
  #closed;
  #turns = new Turns();
  #respondedAt = -Infinity;

  /**
   * @param {import("./registry.js").Registry} registry
   * @param {number} timeout
   * @param {object} scope
   * @param {import("./lease.js").Lease} [scope.lease] The session in which the requests are sent.
   * @param {import("./fence.js").Fence} [scope.fence] The lock that has to be held.
   * @param {AbortSignal} [scope.closed] Ends all calls.
   */
  constructor(registry, timeout, { lease, fence, closed } = {}) {
    this.#registry = registry;
    this.#timeout = timeout;
    this.#lease = lease;
    this.#fence = fence;
    this.#closed = closed;
  }

  /**
   * @param {string} path
   * @param {string | Uint8Array} data
   * @param {import("./roost.js").CreateOptions} options
   */
  async create(path, data = "", { ephemeral = false, sequential = false, parents = false, signal, ...others } = {}) {
    rejectUnknown(others, "ephemeral, sequential, parents or signal");
    const query = new URLSearchParams({ mode: this.#mode(ephemeral), sequential, parents });
    return (await this.#write("POST", `/v1/znodes${quotePath(path)}?${query}`, { body: toBuffer(data), signal })).path;
  }

  /**
   * @param {string} path
   * @param {CallOptions} options
   */
  async get(path, { signal } = {}) {
    return new Znode(await this.#send("GET", `/v1/znodes${quotePath(path)}`, { signal }));
  }

  /**
   * @param {string} path
   * @param {CallOptions} options
   */
  exists(path, options) {
    return this.get(path, options).catch(nullIfMissing);
  }

  /**
   * @param {string} path
   * @param {string | Uint8Array} data
   * @param {CallOptions & {version?: number}} options
   */
  async set(path, data, options = {}) {
    const request = { body: toBuffer(data), ...conditional(options) };
    return (await this.#write("PUT", `/v1/znodes${quotePath(path)}`, request)).stat.version;
  }

  /**
   * @param {string} path
   * @param {CallOptions & {version?: number, recursive?: boolean}} options
   */
  async delete(path, options = {}) {
    const { recursive, ...others } = options;
    const request = conditional(Object.hasOwn(options, "recursive") ? others : options);
    const { signal } = request;
    if (recursive && path === "/") throw new TypeError("the root cannot be deleted");

    // The first request checks the version before any descendant is deleted.
    for (let round = 0; ; round++) {
      try {
        await this.#write("DELETE", `/v1/znodes${quotePath(path)}`, request);
        return;
      } catch (error) {
        if (error instanceof NoNode && round > 0) return;
        if (!(error instanceof NotEmpty) || !recursive || round === DELETE_ROUNDS_MAX) throw error;
      }

      for (const name of (await this.children(path, { signal }).catch(nullIfMissing)) ?? []) {
        await this.delete(`${path.replace(/\/$/, "")}/${name}`, { recursive, signal }).catch(nullIfMissing);
      }
    }
  }

  /**
   * @param {string} path
   * @param {CallOptions} options
   */
  async children(path, { signal } = {}) {
    const names = [];
    for (let query = ""; ; ) {
      const page = await this.#send("GET", `/v1/children${quotePath(path)}${query}`, { signal });
      for (const { name } of page.children) names.push(name);
      if (!page.next) return names;
      query = `?${new URLSearchParams({ after: page.next })}`;
    }
  }

  /**
   * @param {readonly import("./roost.js").Op[]} ops
   * @param {CallOptions} options
   */
  async multi(ops, { signal } = {}) {
    const encoded = ops.map(op => this.#encode(op));
    const { results } = await this.#write("POST", "/v1/multi", { body: { ops: encoded }, signal });
    return results.map(({ path, stat }, index) => ({ path: path ?? encoded[index].path, version: stat?.version }));
  }

  /** @param {import("./roost.js").Op} op */
  #encode({ ephemeral, ...encoded }) {
    // JSON turns NaN into null, which would match every version.
    if (encoded.version !== undefined && !Number.isInteger(encoded.version)) {
      throw new TypeError(`the version of ${encoded.path} must be an integer, not ${encoded.version}`);
    }

    if (encoded.version === ANY_VERSION) delete encoded.version;
    if (ephemeral) encoded.mode = this.#mode(ephemeral);
    if (["create", "set"].includes(encoded.op)) {
      encoded.data = toBuffer(encoded.data ?? "").toString("base64");
      encoded.encoding = "base64";
    }
    return encoded;
  }

  /** @param {boolean} ephemeral */
  #mode(ephemeral) {
    if (ephemeral && !this.#lease) {
      throw new TypeError("an ephemeral znode needs a session: create it through `client.session()`");
    }
    return ephemeral ? "ephemeral" : "persistent";
  }

  /** @type {(method: string, url: string, request: Request) => Promise<any>} */
  #write(method, url, request) {
    return this.#send(method, this.#fence?.addTo(url) ?? url, { ...request, write: new Write() });
  }

  /** @type {(method: string, url: string, request: Request) => Promise<any>} */
  async #send(method, url, { signal, ...request }) {
    const madeAt = now();
    const signals = [signal, this.#fence?.signal, this.#closed].filter(Boolean);

    try {
      return await this.#turns.run(signals, () => this.#call(method, url, { ...request, signals }, madeAt));
    } catch (error) {
      this.#fence?.throwIfLost(error, request.write);
      throw error;
    }
  }

  /** @type {(method: string, url: string, request: Request & {signals: AbortSignal[]}, madeAt: number) => Promise<any>} */
  async #call(method, url, request, madeAt) {
    this.#lease?.signal.throwIfAborted();
    const headers = { ...request.headers, ...this.#lease?.headers };

    // The wait for a turn counts towards the timeout, but only since the cluster last responded. That wait needs no timer,
    // because the calls ahead of this one have earlier deadlines.
    const since = Math.max(madeAt, this.#respondedAt);
    try {
      const options = { ...request, headers, since, timeout: this.#timeout, isFenced: Boolean(this.#fence) };
      const { body } = await call(this.#registry, method, url, options);
      this.#noteResponse(since);
      return body;
    } catch (error) {
      // A signal's reason can be anything, including the rejection of another call.
      if (request.signals.some(({ reason }) => reason === error)) throw error;
      if (error.status) this.#noteResponse(since);
      if (error.status === 410) this.#lease?.lose();
      throw error;
    }
  }

  /** @param {number} since */
  #noteResponse(since) {
    // A response that has waited for a paused process must not revive the calls that expired meanwhile.
    const respondedAt = now();
    if (respondedAt < since + this.#timeout) this.#respondedAt = respondedAt;
  }
}
