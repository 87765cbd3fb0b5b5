// A connection to one node. It does not keep the process alive once it is established.

import dns from "node:dns";
import http from "node:http";
import https from "node:https";

import { abandonRequest } from "./cancellation.js";
import { explain, login, tlsFiles } from "./credentials.js";
import { ERROR_TYPES, RoostError } from "./errors.js";

// How long a TCP connection may take. The kernel's own retries become too rare to notice that a partition has healed.
const CONNECT_MS = 3_000;
// A node cannot see the request of a queued TLS connection. If the handshake offers this protocol, which no server ever
// selects, the node serves the connection before those of new clients.
const URGENT_PROTOCOL = "roost-session";

/** @typedef {import("./failures.js").Node} Node */
/** @typedef {import("./registry.js").Registry} Registry */

/**
 * @typedef {object} Request
 * @property {string} method
 * @property {string} url
 * @property {Buffer} [body]
 * @property {object} [headers]
 * @property {boolean} [isStream] Whether the caller reads the body of a successful response, and closes the connection.
 * @property {boolean} [statesAddresses] Whether to state both ends of the connection, which reveals a proxy to the node.
 * @property {() => void} [beforeSending] Runs just before the first byte is sent.
 */

export class ConnectTimeout extends Error {}

/**
 * Returns why a request was refused. A proxy may say that in another form, or not at all.
 *
 * @param {string} endpoint
 * @param {http.IncomingMessage} response
 * @param {string} text
 */
function refusalOf(endpoint, { statusCode, statusMessage, headers }, text) {
  let told;
  try {
    told = JSON.parse(text);
  } catch {
    // An HTML page, or nothing.
  }
  if (typeof told?.code !== "string") told = { message: `${endpoint} answers ${statusCode} ${statusMessage}` };

  const { code = "refused", message = "", retry_after_ms } = told;
  const isTold = typeof retry_after_ms === "number";
  const isTemporary = statusCode >= 500 || [408, 410, 429].includes(statusCode) || isTold;
  // A proxy may name a date, which does not count.
  const retryAfter = isTold ? retry_after_ms : headers["retry-after"] * 1_000 || 0;

  // A load balancer responds like this while it starts, or when it has lost a node. The request may have been applied.
  if (!("roost-node" in headers) && (statusCode === 404 || statusCode >= 500)) {
    const hint = "check that this is roost's HTTP port, or a proxy that can reach it";
    const why = `${endpoint} answers ${statusCode} ${statusMessage}, but not as a roost node: ${hint}`;
    return new RoostError("unreachable", why, 0, true, retryAfter);
  }

  // The node advises a parameter that the library's functions do not have.
  const [reason] = `${message}`.split("; use consistency=stale");
  const error = new (ERROR_TYPES.get(code) ?? RoostError)(code, reason, statusCode, isTemporary, retryAfter);
  if ("multi_index" in told) error.multiIndex = told.multi_index;
  if (code === "key_forgotten") {
    error.zxid = headers["roost-zxid"] ?? "0";
    error.rememberedMs = Number(headers["roost-remembered-ms"]) || 0;
  }
  return error;
}

/** It is opened by its first request. Each further one is sent as soon as the previous response is complete. */
export class Connection {
  /** @type {import("node:net").Socket | undefined} */
  socket;
  isEstablished = false;
  #avoided;
  /** The contents of the files for TLS. */
  #files = "";
  /** @type {http.Agent | undefined} */
  #agent;
  /** @type {http.ClientRequest | undefined} */
  #request;

  /**
   * @param {Node} node
   * @param {Node[]} avoided If `node` has no address, these addresses of its name are tried last.
   */
  constructor(node, avoided = []) {
    this.node = node;
    this.#avoided = avoided;
  }

  get isOpen() {
    return Boolean(this.socket?.writable);
  }

  /**
   * Returns the JSON of the response or, for a stream, the response itself.
   *
   * @param {Registry} registry
   * @param {Request} request
   */
  async exchange(registry, request) {
    const response = await this.#send(registry, request).catch(error => {
      throw explain(error, this.node.endpoint, registry.settings);
    });
    registry.seenZxid = response.headers["roost-zxid"] ?? registry.seenZxid;
    response.setEncoding("utf8");

    const isAccepted = [200, 201].includes(response.statusCode);
    if (isAccepted && request.isStream) return response;

    let text = "";
    await new Promise((resolve, reject) => response.on("data", piece => (text += piece)).on("end", resolve).on("error", reject));
    if (!isAccepted) throw refusalOf(this.node.endpoint, response, text);
    return JSON.parse(text || "{}");
  }

  /**
   * If a deregistration is waiting for a heartbeat's response, sends it now. The provider is about to exit,
   * and would otherwise stay listed. Only `close` may follow.
   */
  sendWithoutWaiting() {
    const request = this.#request;
    const isVerified = !this.socket?.encrypted || this.socket.authorized;
    if (request?.method !== "DELETE" || request.socket || !this.isEstablished || !this.isOpen || !isVerified) return;

    // An agent never pipelines its requests.
    const fields = Object.entries(request.getHeaders()).map(([name, value]) => `${name}: ${value}\r\n`);
    this.socket.write(`DELETE ${request.path} HTTP/1.1\r\n${fields.join("")}\r\n`, "latin1");
  }

  close() {
    abandonRequest(this.#request);
    this.#agent?.destroy();
  }

  /** @type {(registry: Registry, request: Request) => Promise<http.IncomingMessage>} */
  #send(registry, { method, url, body, headers, statesAddresses, beforeSending }) {
    return new Promise((resolve, reject) => {
      const { protocol, origin, pathname } = registry.urls.get(this.node.endpoint);
      const transport = protocol === "https:" ? https : http;
      this.#agent ??= this.#newAgent(registry, transport, url.startsWith("/v1/sessions/"));

      const options = { method, headers: { ...headers, ...login(registry.settings) }, agent: this.#agent };
      const request = transport.request(origin + pathname.replace(/\/$/, "") + url, options, resolve).on("error", reject);
      this.#request = request;

      const send = socket => {
        if (statesAddresses && socket.localAddress && socket.remoteAddress) {
          request.setHeader("Roost-Local-Address", socket.localAddress);
          request.setHeader("Roost-Remote-Address", socket.remoteAddress);
        }
        if (!request.destroyed) beforeSending?.();
        if (!request.destroyed) request.end(body);
      };
      request.on("socket", socket => {
        socket.unref();
        if (socket === this.socket) return send(socket);
        this.#adopt(registry, socket);
        socket.once(socket.encrypted ? "secureConnect" : "connect", () => send(socket));
      });
    });
  }

  /** @type {(registry: Registry, transport: typeof http | typeof https, isUrgent: boolean) => http.Agent} */
  #newAgent(registry, transport, isUrgent) {
    const options = { keepAlive: true, maxSockets: 1, lookup: this.#lookup };
    if (transport === http) return new http.Agent(options);

    // The last session can be resumed once, at any node of the cluster, as long as the files are the same.
    const files = tlsFiles(registry.settings);
    this.#files = JSON.stringify(files);
    const session = registry.tlsSession?.files === this.#files ? registry.tlsSession.session : undefined;
    registry.tlsSession = undefined;

    const ALPNProtocols = isUrgent ? ["http/1.1", URGENT_PROTOCOL] : ["http/1.1"];
    return new https.Agent({ ...options, ...files, session, ALPNProtocols, maxCachedSessions: 0 });
  }

  /** @type {(registry: Registry, socket: import("node:net").Socket) => void} */
  #adopt(registry, socket) {
    const { endpoint } = this.node;
    this.socket = socket;

    const timer = setTimeout(() => socket.destroy(new ConnectTimeout(`cannot connect to ${endpoint}`)), CONNECT_MS).unref();
    socket.once("close", () => clearTimeout(timer));
    socket.once("connect", () => {
      clearTimeout(timer);
      this.isEstablished = true;
      this.node = { endpoint, address: socket.remoteAddress };
      // For each address of a name that it tries, Node.js replaces what `unref` has marked.
      socket.unref();
    });

    socket.on("session", session => {
      // A resumed session does not count, or else nobody would ever check the server's certificate again.
      if (socket.authorized && !socket.isSessionReused()) registry.tlsSession = { files: this.#files, session };
    });
  }

  /** @type {import("node:net").LookupFunction} */
  #lookup = (name, options, done) => {
    const rank = ({ address }) => {
      if (address === this.node.address) return -2;
      return this.#avoided.findLastIndex(node => node.endpoint === this.node.endpoint && node.address === address);
    };

    dns.lookup(name, { ...options, all: true }, (error, found) => {
      if (error) return done(error);
      const sorted = found.toSorted((a, b) => rank(a) - rank(b));
      if (options.all) done(null, sorted);
      else done(null, sorted[0].address, sorted[0].family);
    });
  };
}
