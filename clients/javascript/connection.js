// A connection to one node. It does not keep the process alive once it is established.
//
// The agent and its sockets may not be ours: global-agent replaces the agent, and nock and Bun emulate the socket. A request
// therefore carries all its options, and does not depend on the events of an emulated socket.

import http from "node:http";
import https from "node:https";
import net from "node:net";
import tls from "node:tls";

import { explain, login, tlsFiles } from "./credentials.js";
import { Dialer, inOrder, limitConnecting } from "./dialer.js";
import { ERROR_TYPES, RoostError } from "./errors.js";
import { hostOf } from "./names.js";

// A node cannot see the request of a queued TLS connection. If the handshake offers this protocol, which no server ever
// selects, the node serves the connection before those of new clients.
const URGENT_PROTOCOL = "roost-session";
// Asks a busy node to say so with `102 Processing`.
const BUSY_NOTICES = { "Keep-Alive": "roost-processing" };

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
 * @property {() => number} [timeLeft] Returns in how many ms the response is needed.
 * @property {() => number} [patienceLeft] Returns for how many more ms it can afford a long wait for the name server.
 * @property {boolean} [choosesCluster] Whether it opens a session or writes without one, and so waits for the name server.
 * @property {() => void} [beforeSending] Runs just before the first byte is sent.
 */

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

/** @type {(socket: net.Socket) => boolean} */
const isEmulated = socket => socket.constructor !== net.Socket && socket.constructor !== tls.TLSSocket;

/**
 * Returns whether nock 15 has taken over `net.connect`. Its sockets look real, but claim to be connected before they are, so
 * they can neither race each other nor carry a separate TLS socket.
 */
const areSocketsIntercepted = () => Boolean(globalThis.__MSW_INTERCEPTORS_REGISTRY?.has?.(Symbol.for("socket-interceptor")));

/**
 * Calls `action` just before a socket sends what is written to it.
 *
 * @type {(socket: net.Socket, action: () => void) => void}
 */
function whenReady(socket, action) {
  const isReady = socket.encrypted ? socket.authorized || socket.authorizationError : !socket.connecting;
  if (isReady || isEmulated(socket)) action();
  else socket.prependOnceListener(socket.encrypted ? "secureConnect" : "connect", action);
}

/** It is opened by its first request. Each further one is sent as soon as the previous response is complete. */
export class Connection {
  /** @type {net.Socket | undefined} */
  socket;
  /** @type {string | undefined} */
  localAddress;
  isEstablished = false;
  /** Whether it leads to an old address of its name, and was opened without a long wait for the name server. */
  isProvisional = false;
  /** @type {(() => void) | undefined} Is called whenever the node says that it is busy with a request. */
  onBusy;
  #isClosed = false;
  /** The node as it was requested. A further socket must not take the address of the previous one on trust. */
  #route;
  #avoided;

  /** @type {https.RequestOptions | undefined} The agent, and the settings for TLS. */
  #options;
  /** The contents of the files for TLS. */
  #files = "";
  /** @type {Set<Dialer>} A request that cannot use the socket of the previous one has its own. */
  #dialers = new Set();
  /** @type {Set<http.ClientRequest>} The requests in progress. Only a deregistration ever waits behind another one. */
  #requests = new Set();
  #hasUnansweredWrite = false;
  /** @type {Pick<Request, "timeLeft" | "patienceLeft" | "choosesCluster">} What a dialer has to know about the latest request. */
  #purpose = {};

  /**
   * @param {Node} node
   * @param {Node[]} avoided If `node` has no address, these addresses of its name are tried last.
   */
  constructor(node, avoided = []) {
    this.node = this.#route = node;
    this.#avoided = avoided;
  }

  get isOpen() {
    return !this.#isClosed && Boolean(this.socket?.writable);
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
    this.#hasUnansweredWrite = false;
    registry.noteResponse(response.headers);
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
    const request = [...this.#requests].at(-1);
    const isVerified = !this.socket?.encrypted || this.socket.authorized;
    if (request?.method !== "DELETE" || request.socket || !this.isEstablished || !this.isOpen || !isVerified) return;

    // An agent never pipelines its requests.
    const fields = Object.entries(request.getHeaders()).map(([name, value]) => `${name}: ${value}\r\n`);
    this.socket.write(`DELETE ${request.path} HTTP/1.1\r\n${fields.join("")}\r\n`, "latin1");
  }

  close() {
    // After a normal close, the kernel would keep retransmitting the write, and deliver it when a partition heals.
    if (this.#hasUnansweredWrite && this.isOpen && !isEmulated(this.socket)) {
      const sockets = this.socket.encrypted ? [...this.#dialers].map(({ tcp }) => tcp) : [this.socket];
      for (const tcp of sockets) tcp?.resetAndDestroy();
    }

    this.#isClosed = true;
    for (const request of this.#requests) request.destroy();
    this.#options?.agent.destroy();
    for (const dialer of this.#dialers) dialer.close();
  }

  /** @type {(registry: Registry, request: Request) => Promise<http.IncomingMessage>} */
  #send(registry, { method, url, body, headers, statesAddresses, timeLeft, patienceLeft, choosesCluster, beforeSending }) {
    this.#purpose = { timeLeft, patienceLeft, choosesCluster };
    return new Promise((resolve, reject) => {
      const { protocol, origin, pathname } = registry.urls.get(this.node.endpoint);
      const transport = protocol === "https:" ? https : http;
      this.#options ??= this.#newOptions(registry, transport, url.startsWith("/v1/sessions/"));

      const options = { ...this.#options, method, headers: { ...BUSY_NOTICES, ...headers, ...login(registry.settings) } };
      const request = transport.request(origin + pathname.replace(/\/$/, "") + url, options, resolve).on("error", reject);
      this.#requests.add(request);
      request.on("information", ({ statusCode }) => statusCode === 102 && this.onBusy?.());
      request.once("response", response => response.once("end", () => this.#requests.delete(request)));

      const onReady = socket => {
        if (!this.#isClosed) beforeSending?.();
        if (this.#isClosed) return;
        this.#hasUnansweredWrite = request.hasHeader("Idempotency-Key");
        if (!statesAddresses) return;

        if (socket.localAddress && socket.remoteAddress) {
          request.setHeader("Roost-Local-Address", socket.localAddress);
          request.setHeader("Roost-Remote-Address", socket.remoteAddress);
        }
        request.end(body);
      };
      request.once("socket", socket => {
        socket.unref();
        if (socket !== this.socket) this.#adopt(registry, request, socket);
        whenReady(socket, () => onReady(socket));
      });
      if (!statesAddresses) request.end(body);
    });
  }

  /** @type {(registry: Registry, transport: typeof http | typeof https, isUrgent: boolean) => https.RequestOptions} */
  #newOptions(registry, transport, isUrgent) {
    const agent = new transport.Agent({ keepAlive: true, maxSockets: 1 });
    const lookup = (name, options, done) => this.#lookUp(registry, name, options, done);
    if (transport === https || !net.isIP(hostOf(registry.urls.get(this.node.endpoint)))) {
      agent.createConnection = (options, done) => {
        // nock 14 passes a request through to the socket that this function returns.
        const isMocked = areSocketsIntercepted() || (this.socket && isEmulated(this.socket));
        if (isMocked) return (transport === https ? tls : net).connect(options);
        this.#dial(registry, options).then(socket => done(null, socket), done);
      };
    }
    if (transport === http) return { agent, lookup };

    // The last session can be resumed once, at any node of the cluster, as long as the files are the same.
    const files = tlsFiles(registry.settings);
    this.#files = JSON.stringify(files);
    const session = registry.tlsSession?.files === this.#files ? registry.tlsSession.session : undefined;
    registry.tlsSession = undefined;

    const ALPNProtocols = isUrgent ? ["http/1.1", URGENT_PROTOCOL] : ["http/1.1"];
    return { agent, lookup, ...files, session, ALPNProtocols };
  }

  /** @type {(registry: Registry, options: tls.ConnectionOptions) => Promise<net.Socket>} */
  async #dial(registry, options) {
    if (this.#isClosed) throw new Error("the connection is closed");

    const dialer = new Dialer(registry, this.#route, this.#avoided, this.#purpose);
    this.#dialers.add(dialer);
    const socket = await dialer.connect(options, address => (this.node = { endpoint: this.node.endpoint, address }));
    this.isProvisional = dialer.isOld(this.node.address) && !this.#purpose.choosesCluster;
    return socket.once("close", () => this.#dialers.delete(dialer));
  }

  /** @type {(registry: Registry, request: http.ClientRequest, socket: net.Socket) => void} */
  #adopt(registry, request, socket) {
    this.socket = socket;
    const onConnect = () => {
      this.isEstablished = true;
      this.node = { endpoint: this.node.endpoint, address: socket.remoteAddress };
      // Bun has no remote address, and makes up the local one.
      this.localAddress = socket.remoteAddress && socket.localAddress;
      // For each address of a name that it tries, Node.js replaces what `unref` has marked.
      socket.unref();
    };

    if (socket.connecting) socket.once("connect", onConnect);
    else onConnect();
    if (isEmulated(socket) || socket.authorized) return;

    if (socket.connecting) {
      const startTimer = () => limitConnecting(socket, this.node.endpoint);
      if (net.isIP(request.host)) startTimer();
      else socket.once("lookup", startTimer);
    }
    if (!socket.encrypted) return;
    socket.on("session", session => {
      // A resumed session does not count, or else nobody would ever check the server's certificate again.
      if (socket.authorized && !socket.isSessionReused()) registry.tlsSession = { files: this.#files, session };
    });
  }

  /**
   * Serves an agent that opens its own sockets. It gets no old addresses, because nothing could verify their cluster.
   *
   * @type {(registry: Registry, ...rest: Parameters<net.LookupFunction>) => void}
   */
  #lookUp(registry, name, options, done) {
    // Bun would still send a request that has been destroyed.
    const finish = (...outcome) => this.#isClosed || done(...outcome);

    registry.names.lookUp(this.node.address ?? name).then(addresses => {
      const found = inOrder(addresses, this.node.endpoint, this.#avoided).map(address => ({ address, family: net.isIP(address) }));
      if (options.all) finish(null, found);
      else finish(null, found[0].address, found[0].family);
    }, finish);
  }
}
