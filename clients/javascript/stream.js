// A request to the registry that is always open, at one node or another.

import dns from "node:dns";
import { readFileSync } from "node:fs";
import http from "node:http";
import https from "node:https";
import { json } from "node:stream/consumers";
import { promisify } from "node:util";

import { abandonRequest } from "./cancellation.js";
import { ERROR_TYPES, RoostError } from "./errors.js";
import { clearFailure, recentFailures, recordFailure } from "./failures.js";
import { environmentSettings, optionName } from "./settings.js";

// How long a node may take to answer.
export const ANSWER_MS = 3_000;
// How long a busy node may take. This outlasts its queue for new clients, which rejects them after 5 s.
const BUSY_ANSWER_MS = 10_000;
// How long the nodes have to say how new their states are.
const SURVEY_MS = 1_000;
// A node whose state a quorum has confirmed within this time is as good as any other.
const CURRENT_MS = 500;
export const PAUSE_MS_MIN = 50;
export const PAUSE_MS_MAX = 2_000;
// The longest pause that a registry can ask for.
const RETRY_AFTER_MS_MAX = 10_000;
// How many addresses that have failed are remembered.
const AVOIDED_MAX = 100;

/** The agent that keeps the idle connections to each endpoint. */
const agents = new Map();

export const log = text => console.warn(`roost: ${text}`);

/** Resolves after some time. Unlike other timers it does not keep the process alive. */
export const sleep = ms => new Promise(resolve => setTimeout(resolve, ms).unref());

/** Returns why a request was refused. A proxy may say that in another form, or not at all. */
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

  const error = new (ERROR_TYPES.get(code) ?? RoostError)(code, message, statusCode, isTemporary, retryAfter);
  if ("multi_index" in told) error.multiIndex = told.multi_index;
  if (code === "key_forgotten") {
    error.zxid = headers["roost-zxid"] ?? "0";
    error.rememberedMs = Number(headers["roost-remembered-ms"]) || 0;
  }
  return error;
}

/** Returns the URL of an endpoint. Throws if it is not valid. */
function urlOf(endpoint, option = "ROOST_ENDPOINTS") {
  const text = endpoint.includes("://") ? endpoint : `http://${endpoint}`;
  const url = URL.canParse(text) ? new URL(text) : undefined;
  if (url && ["http:", "https:"].includes(url.protocol) && url.port !== "0") return url;
  const expected = "expected HOST:PORT, http://HOST:PORT or https://HOST:PORT";
  throw new RoostError("bad_endpoint", `${option} has ${JSON.stringify(endpoint)}: ${expected}`);
}

/** Returns an error of a connection, or why no other attempt would help. */
function explained(error, url, settings) {
  if (error.code === "EPROTO" && /wrong version number/i.test(error.message)) {
    return new RoostError("bad_endpoint", `${url.host} does not use TLS: write http:// in ${optionName(settings, "endpoints")}`);
  }
  if (!/CERT|SIGNATURE|ISSUER/.test(error.code ?? "")) return error;
  const option = optionName(settings, "ca");
  const why = `the certificate of ${url.host} is not trusted (${error.message}): set ${option} to its authority's file`;
  return new RoostError("bad_certificate", why);
}

function read(name, path) {
  try {
    return readFileSync(path, "utf8");
  } catch (error) {
    throw new RoostError(name === "ROOST_CA" ? "bad_authority" : "bad_credentials", `cannot read ${path}: ${error.message}`);
  }
}

/** Reads the authorities, which may have been replaced. */
function authorities(path, option) {
  const text = read("ROOST_CA", path);
  // Without a certificate in this file, Node.js would trust the authorities of the system, or none.
  if (!text.includes("-----BEGIN")) throw new RoostError("bad_authority", `${option}: ${path} has no certificate`);
  // People join files whose last line has no end, and Node.js ignores what follows.
  return text.replaceAll("-----BEGIN", "\n-----BEGIN");
}

/** The nodes of a cluster, by default those that the environment names, and how to log in. */
export class Registry {
  /** Addresses that have failed, the last one last. One name may stand for all nodes. */
  avoided = [];
  /** The zxid of the latest response, which all branches share. */
  seen = { zxid: "0" };

  constructor(settings = environmentSettings()) {
    const { endpoints, auth, authFile, ca } = settings;
    // So that many clients do not all begin at the first node.
    this.endpoints = [...endpoints].sort(() => Math.random() - 0.5);
    for (const endpoint of endpoints) urlOf(endpoint, optionName(settings, "endpoints"));
    Object.assign(this, { settings, auth, authFile, ca });
    this.avoidFailures();
  }

  /** Moves the endpoints and addresses that have recently failed in this process to the end. */
  avoidFailures() {
    const failures = recentFailures().filter(({ endpoint }) => this.endpoints.includes(endpoint));
    const rank = endpoint => failures.findLastIndex(failure => failure.endpoint === endpoint);
    this.endpoints = this.endpoints.toSorted((a, b) => rank(a) - rank(b));

    const addresses = failures.map(({ address }) => address);
    this.avoided = [...this.avoided.filter(address => !addresses.includes(address)), ...addresses].slice(-AVOIDED_MAX);
  }

  /** Returns a copy for a concurrent request. It stays at the present node unless that has failed. */
  branch() {
    const node = Object.assign(Object.create(Registry.prototype), this, { address: undefined });
    this.last = undefined;
    node.avoidFailures();
    return node;
  }

  /** Makes the later requests of this process avoid the present node. */
  noteFailure() {
    recordFailure(this.endpoints[0], this.address);
  }

  /** Closes the kept connections to the present endpoint, any of which may lead to a failed node. Busy ones finish first. */
  dropConnections() {
    const [endpoint] = this.endpoints;
    const agent = agents.get(endpoint);
    if (!agent) return;
    agents.delete(endpoint);
    agent.maxFreeSockets = 0;
    for (const socket of Object.values(agent.freeSockets).flat()) socket.destroy();
  }

  /** Goes on to the next node. */
  rotate() {
    this.noteFailure();
    this.dropConnections();
    this.endpoints.push(this.endpoints.shift());
    if (this.address) this.avoided = [...this.avoided.filter(it => it !== this.address), this.address].slice(-AVOIDED_MAX);
  }

  /** Asks all nodes at once how new their states are, and goes on to the best one that responds in time. */
  async moveToNewest() {
    const states = [];
    const ask = async (endpoint, addresses, address) => {
      const avoided = addresses.filter(it => it !== address);
      const response = await this.send("GET", "/v1/version?consistency=stale", { endpoint, avoided, timeout: SURVEY_MS });
      const others = addresses.filter(it => it !== response.socket.remoteAddress);
      const age = Number(response.headers["roost-age-ms"] ?? Number.MAX_SAFE_INTEGER);
      const { zxid } = await json(response);
      states.push({ zxid, age, endpoint, others });
    };
    const askEachAddress = async endpoint => {
      const found = await promisify(dns.lookup)(urlOf(endpoint).hostname.replace(/^\[|\]$/g, ""), { all: true });
      const addresses = found.map(({ address }) => address);
      await Promise.allSettled(addresses.map(address => ask(endpoint, addresses, address)));
    };
    await Promise.race([Promise.allSettled(this.endpoints.map(askEachAddress)), sleep(SURVEY_MS)]);

    // The clients of a cluster that is merely busy must not all move to its leader.
    const current = states.filter(({ age }) => age <= CURRENT_MS);
    const [newest] = states.sort((a, b) => b.zxid - a.zxid || a.age - b.age);
    const best = current[Math.floor(Math.random() * current.length)] ?? newest;
    if (!best) return;
    this.avoided = best.others;
    this.endpoints.push(...this.endpoints.splice(0, this.endpoints.indexOf(best.endpoint)));
  }

  /** Looks up the addresses of a name. Those in `avoided` come last. */
  lookup = (avoided, name, options, done) => {
    dns.lookup(name, { ...options, all: true }, (error, found = []) => {
      const rank = ({ address }) => avoided.indexOf(address);
      found.sort((a, b) => rank(a) - rank(b));
      if (error || options.all) done(error, error ? undefined : found);
      else done(null, found[0].address, found[0].family);
    });
  };

  /** Returns the header that logs in. Reads the file each time: its password may have been replaced. */
  login() {
    let text = this.auth;
    if (!text) {
      if (!this.authFile) return {};
      text = read("ROOST_AUTH_FILE", this.authFile).replace(/^\uFEFF|[\r\n]+$/g, "");
    }
    if (text.includes(":")) return { Authorization: `Basic ${Buffer.from(text).toString("base64")}` };
    // Unlike a password, a token cannot contain whitespace.
    text = text.trim();
    if (/^[ -~]+$/.test(text)) return { Authorization: `Bearer ${text}` };
    // The text itself may be a secret.
    const place = this.auth ? optionName(this.settings, "auth") : this.authFile;
    throw new RoostError("bad_credentials", `${place}: expected NAME:PASSWORD or a token`);
  }

  /** Sends a request, by default to the present node. Returns its answer, which ends after so much silence. */
  async send(method, path, { body, headers, timeout = ANSWER_MS, silence = timeout, agent = false, began, ...more } = {}) {
    const { endpoint = this.endpoints[0], avoided = this.avoided, connectTimeout = timeout, statesAddresses } = more;
    const url = urlOf(endpoint);
    const isSecure = url.protocol === "https:";
    const lookup = (...query) => this.lookup(avoided, ...query);
    const options = { method, headers: { ...headers, ...this.login() }, agent, timeout: connectTimeout, lookup };
    if (isSecure && this.ca) options.ca = authorities(this.ca, optionName(this.settings, "ca"));
    // The last TLS session can continue once, at any node of the cluster, as long as the authorities are the same.
    if (isSecure) options.session = this.last?.ca === options.ca ? this.last?.session : undefined;
    url.href = url.origin + url.pathname.replace(/\/$/, "") + path;
    const payload = Buffer.isBuffer(body) ? body : body && JSON.stringify(body);
    let request;
    const answer = await new Promise((resolve, reject) => {
      request = (isSecure ? https : http).request(url, options, resolve);
      const fail = () => {
        const isConnected = request.socket && !request.socket.connecting;
        abandonRequest(request, new RoostError(isConnected ? "timeout" : "unreachable", `${endpoint} does not answer`, 0, true));
      };
      request.on("error", error => reject(explained(error, url, this.settings))).on("timeout", fail);
      const connected = socket => {
        this.address = socket.remoteAddress;
        socket.setTimeout(timeout);
        // For each address of a name that it tries, Node.js replaces what `unref` has marked.
        socket.unref();

        // From the two ends of the connection, a node can tell that there is a proxy.
        if (statesAddresses && socket.localAddress && socket.remoteAddress) {
          request.setHeader("Roost-Local-Address", socket.localAddress);
          request.setHeader("Roost-Remote-Address", socket.remoteAddress);
        }
        if (statesAddresses) request.end(payload);
      };
      request.on("socket", socket => {
        socket.unref();
        // A connection that is used again has its listener.
        if (!socket.connecting) return connected(socket);
        socket.once("connect", () => connected(socket));
        if (!isSecure) return;
        this.last = undefined;
        socket.on("session", session => {
          // A session that has continued does not count: otherwise, nobody would ever check the server's certificate again.
          if (socket.authorized && !socket.isSessionReused()) this.last = { ca: options.ca, session };
        });
      });
      if (!statesAddresses) request.end(payload);
      began?.(request);
    });
    this.seen.zxid = answer.headers["roost-zxid"] ?? this.seen.zxid;
    request.setTimeout(silence);
    answer.setEncoding("utf8");
    if ([200, 201].includes(answer.statusCode)) return answer;
    let text = "";
    for await (const piece of answer) text += piece;
    throw refusalOf(endpoint, answer, text);
  }

  /** Sends a request to the present node, and keeps the connection. Returns the response's JSON. */
  async exchange(method, path, options) {
    const [endpoint] = this.endpoints;
    if (!agents.has(endpoint)) {
      const { Agent } = urlOf(endpoint).protocol === "https:" ? https : http;
      agents.set(endpoint, new Agent({ keepAlive: true }));
    }

    let text = "";
    for await (const piece of await this.send(method, path, { agent: agents.get(endpoint), ...options })) text += piece;
    clearFailure(endpoint, this.address);
    return JSON.parse(text || "{}");
  }
}

/** A request whose answer does not end. It does not keep the process alive. */
export class Stream {
  /** How many attempts in a row have timed out. */
  timeouts = 0;
  /** Whether any node has accepted the request yet. */
  wasServed = false;

  constructor(method, path, silence, settings) {
    this.registry = new Registry(settings);
    this.headers = { Accept: "text/event-stream" };
    Object.assign(this, { method, path, silence });
  }

  /**
   * Returns whether to wait in the next node's queue.
   *
   * A busy node is as silent as one that hangs, but a working cluster only has a minority of hung nodes. Once that many
   * have timed out in a row, moving on would only add to the load. A single endpoint may be a load balancer, which can
   * lead to the same hung node again.
   *
   * Only a new client waits. One that has a list or a session must leave a hung node before those are outdated.
   */
  shouldWait() {
    const minority = Math.floor(this.registry.endpoints.length / 2);
    return !this.wasServed && minority > 0 && this.timeouts >= minority;
  }

  /** Begins the request at the present node. */
  async begin() {
    this.isOutdated = false;
    const body = await this.fields();
    try {
      const began = request => (this.request = request);
      const { headers, silence, statesAddresses } = this;
      const timeout = this.shouldWait() ? BUSY_ANSWER_MS : ANSWER_MS;
      const options = { body, headers, silence, began, timeout, connectTimeout: ANSWER_MS, statesAddresses };
      const response = await this.registry.send(this.method, this.path, options);
      this.wasServed = true;
      this.onResponse(response);
      return response;
    } catch (error) {
      const isTimeout = error.code === "timeout";
      this.timeouts = isTimeout ? this.timeouts + 1 : 0;
      // Nodes that name their cluster recognize a position from another one. Older nodes wait for it in silence.
      if (error.isTemporary === false || (isTimeout && !this.headers["Roost-Cluster"])) this.forgetPosition();
      throw error;
    }
  }

  async *events() {
    let text = "";
    for await (const piece of await this.begin()) {
      const events = (text + piece).split("\n\n");
      text = events.pop();
      for (const event of events) {
        const fields = Object.fromEntries(event.split("\n").map(line => line.split(/: (.*)/s)));
        if (fields.data) yield { event: fields.event ?? "message", data: JSON.parse(fields.data), id: fields.id };
      }
    }
  }

  /** Called before the first event of a response. */
  onResponse() {}

  /** Notes that all changes up to a zxid have come. */
  reached() {}

  /** Called when a connection has ended, or could not be opened. */
  lost() {}

  forgetPosition() {}

  /** Sends the request again at once, because its fields have changed. */
  sendAgain() {
    this.isOutdated = true;
    abandonRequest(this.request);
    this.wake?.();
  }

  /** Ends the request. */
  stop() {
    this.isClosed = true;
    abandonRequest(this.request);
    this.wake?.();
    return this.running;
  }

  /** Begins in the background, if nothing runs. */
  launch() {
    if (this.running && !this.isClosed) return;
    this.isClosed = false;
    this.running = this.run();
  }

  async pause(ms) {
    await Promise.race([sleep(ms), new Promise(resolve => (this.wake = resolve))]);
  }

  async run() {
    const spread = Math.min(this.silence / 4, PAUSE_MS_MAX);
    // The endpoints that were tried since one has accepted the request. The value is a refusal, if that was the answer.
    const tried = new Map();
    for (let pause = PAUSE_MS_MIN; !this.isClosed; ) {
      const [endpoint] = this.registry.endpoints;
      let [isAccepted, isComplete] = [false, false];
      try {
        for await (const { event, data, id } of this.events()) {
          await this.take(event, data);
          if (id) this.reached(Number(id));
          [isAccepted, pause] = [true, PAUSE_MS_MIN];
          tried.clear();
          if (this.isClosed || this.isOutdated) break;
        }
        isComplete = true;
        throw new Error(`${endpoint} has ended its answer`);
      } catch (error) {
        this.problem = error;
        tried.set(endpoint, error instanceof RoostError && !error.isTemporary ? error : undefined);
        // It may accept the request soon, for example after an election.
        if (error.isTemporary && error.status && pause < PAUSE_MS_MAX) tried.delete(endpoint);
      }
      if (this.isClosed) break;
      if (this.isOutdated) {
        tried.clear();
        continue;
      }
      this.lost();
      const refusal = [...tried.values()].find(it => it);
      if (refusal && tried.size === this.registry.endpoints.length) {
        await this.refused(refusal);
        tried.clear();
        if (this.isClosed) break;
      }
      this.registry.rotate();
      // All clients of a node lose it at the same moment. If it stops, it completes its answers, perhaps thousands.
      const lost = Math.random() * (isComplete ? spread : spread / 4);
      // Clients that are told when to come back must not do it together either.
      const advised = Math.min(this.problem.retryAfter ?? 0, RETRY_AFTER_MS_MAX) * (1 + Math.random() / 2);
      const wait = isAccepted ? Math.max(lost, advised) : Math.max((pause * (1 + Math.random())) / 2, advised);
      if (!isAccepted) pause = Math.min(2 * pause, PAUSE_MS_MAX);
      await this.pause(wait);
    }
  }

  noAnswer() {
    const { registry, problem } = this;
    const why = problem ? `: ${problem.message}` : "";
    return new RoostError("timeout", `no answer from the registry at ${registry.endpoints.join(", ")}${why}`);
  }
}

/** A promise that can be settled from outside. */
export function promise() {
  let settle;
  const settled = new Promise(resolve => (settle = resolve));
  return Object.assign(settled, { settle });
}

/** Returns whether a promise is settled in time. The wait keeps the process alive. */
export async function isSettledWithin(settled, timeout) {
  let timer;
  const late = new Promise(resolve => (timer = setTimeout(resolve, timeout, false)));
  const outcome = await Promise.race([settled.then(() => true), late]);
  clearTimeout(timer);
  return outcome;
}

export function pathOf(name, namespace) {
  return `/v1${namespace ? `/ns/${encodeURIComponent(namespace)}` : ""}/services/${encodeURIComponent(name)}`;
}
