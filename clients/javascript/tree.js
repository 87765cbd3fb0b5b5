// Reads and writes znodes.

import { randomUUID } from "node:crypto";

import { call } from "./calls.js";

// How many calls are in progress at a time. Further ones wait, because each needs a connection.
const CALLS_MAX = 32;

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
 * Returns the header that makes a write conditional.
 *
 * @param {{version?: number}} options
 */
function condition(options) {
  // Other clients take the version as a plain argument. Ignoring it would make the write unconditional.
  if (typeof options !== "object") throw new TypeError(`expected options such as { version: ${options} }`);

  // A znode or its stat can serve as the options, so other properties are fine beside a version.
  const { version, ...others } = options;
  if (version !== undefined) return { "If-Match": `${version}` };
  rejectUnknown(others, "version");
  return {};
}

/** The operations on znodes. Reads are linearizable, and a write is applied once however often it is retried. */
export class Tree {
  #registry;
  #timeout;
  #lease;
  #calls = 0;
  /** @type {Array<() => void>} */
  #waiting = [];

  /**
   * @param {import("./stream.js").Registry} registry
   * @param {number} timeout
   * @param {import("./lease.js").Lease} [lease] The session in which the requests are sent.
   */
  constructor(registry, timeout, lease) {
    this.#registry = registry;
    this.#timeout = timeout;
    this.#lease = lease;
  }

  /**
   * @param {string} path
   * @param {string | Uint8Array} data
   * @param {import("./roost.js").CreateOptions} options
   */
  async create(path, data = "", { ephemeral = false, sequential = false, parents = false, ...others } = {}) {
    rejectUnknown(others, "ephemeral, sequential or parents");
    const query = new URLSearchParams({ mode: this.#mode(ephemeral), sequential, parents });
    return (await this.#write("POST", `/v1/znodes${quotePath(path)}?${query}`, toBuffer(data))).path;
  }

  /** @param {string} path */
  async get(path) {
    return new Znode(await this.#send("GET", `/v1/znodes${quotePath(path)}`));
  }

  /**
   * @param {string} path
   * @param {string | Uint8Array} data
   * @param {{version?: number}} options
   */
  async set(path, data, options = {}) {
    return (await this.#write("PUT", `/v1/znodes${quotePath(path)}`, toBuffer(data), condition(options))).stat.version;
  }

  /**
   * @param {string} path
   * @param {{version?: number}} options
   */
  async delete(path, options = {}) {
    await this.#write("DELETE", `/v1/znodes${quotePath(path)}`, undefined, condition(options));
  }

  /** @param {string} path */
  async children(path) {
    const names = [];
    for (let query = ""; ; ) {
      const page = await this.#send("GET", `/v1/children${quotePath(path)}${query}`);
      for (const { name } of page.children) names.push(name);
      if (!page.next) return names;
      query = `?${new URLSearchParams({ after: page.next })}`;
    }
  }

  /** @param {readonly import("./roost.js").Op[]} ops */
  async multi(ops) {
    const encoded = ops.map(op => this.#encode(op));
    const { results } = await this.#write("POST", "/v1/multi", { ops: encoded });
    return results.map(({ path, stat }, index) => ({ path: path ?? encoded[index].path, version: stat?.version }));
  }

  /** @param {import("./roost.js").Op} op */
  #encode({ ephemeral, ...encoded }) {
    // JSON turns NaN into null, which would match every version.
    if (encoded.version !== undefined && !Number.isInteger(encoded.version)) {
      throw new TypeError(`the version of ${encoded.path} must be an integer, not ${encoded.version}`);
    }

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

  /** @type {(method: string, url: string, body?: object, headers?: object) => Promise<any>} */
  #write(method, url, body, headers) {
    return this.#send(method, url, body, { ...headers, "Idempotency-Key": randomUUID() });
  }

  /** @type {(method: string, url: string, body?: object, headers?: object) => Promise<any>} */
  async #send(method, url, body, headers) {
    if (++this.#calls > CALLS_MAX) await new Promise(resolve => this.#waiting.push(resolve));

    try {
      this.#lease?.signal.throwIfAborted();
      const options = { body, headers: { ...headers, ...this.#lease?.headers }, timeout: this.#timeout };
      return (await call(this.#registry, method, url, options)).body;
    } catch (error) {
      if (error.status === 410) this.#lease?.lose();
      throw error;
    } finally {
      this.#calls--;
      this.#waiting.shift()?.();
    }
  }
}
