// The endpoints of a cluster, and the connections that are kept between requests.

import { RoostError } from "./errors.js";
import { isFailing } from "./failures.js";
import { Names, hostOf } from "./names.js";
import { environmentSettings, optionName } from "./settings.js";

// How many idle connections are kept. Further ones are closed.
const IDLE_CONNECTIONS_MAX = 32;

/** @typedef {import("./connection.js").Connection} Connection */

/**
 * The idle connections for each set of settings. Programs discard clients without closing them, so clients share these.
 *
 * @type {Map<string, Connection[]>}
 */
const idleConnections = new Map();

/**
 * Returns the URL of an endpoint. Throws if it is not valid.
 *
 * @param {string} endpoint
 * @param {string} option
 */
function urlOf(endpoint, option) {
  const text = endpoint.includes("://") ? endpoint : `http://${endpoint}`;
  const url = URL.canParse(text) ? new URL(text) : undefined;
  if (url && ["http:", "https:"].includes(url.protocol) && url.port !== "0") return url;
  const expected = "expected HOST:PORT, http://HOST:PORT or https://HOST:PORT";
  throw new RoostError("bad_endpoint", `${option} has ${JSON.stringify(endpoint)}: ${expected}`);
}

/** One user's access to a cluster. */
export class Registry {
  /** The zxid of the latest response. */
  seenZxid = "0";
  /** @type {{files: string, session: Buffer} | undefined} The last TLS session, and the files that it belongs to. */
  tlsSession;
  /** @type {Connection[] | undefined} */
  #own;
  #shouldPrefetch;

  /**
   * @param {import("./settings.js").Settings} settings
   * @param {{isSticky?: boolean, isLongLived?: boolean}} options A sticky registry keeps its connections to itself, and uses
   *   them even though another request has failed at their node. A long-lived one looks up all its names in advance.
   */
  constructor(settings = environmentSettings(), { isSticky = false, isLongLived = false } = {}) {
    this.settings = settings;
    this.key = JSON.stringify(settings);
    this.urls = new Map(settings.endpoints.map(endpoint => [endpoint, urlOf(endpoint, optionName(settings, "endpoints"))]));
    this.#own = isSticky ? [] : undefined;
    this.names = Names.of(settings.endpoints);
    this.#shouldPrefetch = isLongLived;

    // The order is random, so that many clients do not all start at the first node.
    const ranks = new Map(settings.endpoints.map(endpoint => [endpoint, Math.random()]));
    this.endpoints = settings.endpoints.toSorted((a, b) => ranks.get(a) - ranks.get(b));
  }

  /** @param {import("node:http").IncomingHttpHeaders} headers */
  noteResponse(headers) {
    this.seenZxid = headers["roost-zxid"] ?? this.seenZxid;
    if (!headers["roost-cluster"]) return;

    this.names.clusterId = headers["roost-cluster"];
    if (this.#shouldPrefetch) this.names.prefetch([...this.urls.values()].map(hostOf));
    this.#shouldPrefetch = false;
  }

  get #idle() {
    if (!this.#own && !idleConnections.has(this.key)) idleConnections.set(this.key, []);
    return this.#own ?? idleConnections.get(this.key);
  }

  /** @param {boolean} [choosesCluster] Such a request must not bypass its wait for the name server. */
  takeIdle(choosesCluster) {
    for (let connection; (connection = this.#idle.pop()); connection.close()) {
      if (choosesCluster && connection.isProvisional) continue;
      if (connection.isOpen && (this.#own || !isFailing(connection.node))) return connection;
    }
    return undefined;
  }

  /**
   * Keeps a connection for the next request if possible, and closes it otherwise.
   *
   * @param {Connection} connection
   */
  release(connection) {
    if (connection.isOpen && this.#idle.length < IDLE_CONNECTIONS_MAX) this.#idle.push(connection);
    else connection.close();
  }

  /** Closes the idle connections. */
  close() {
    for (const connection of this.#idle.splice(0)) connection.close();
    if (!this.#own) idleConnections.delete(this.key);
  }
}
