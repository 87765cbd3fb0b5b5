// The retry loop: every request is repeated until a node responds or its deadline passes.
//
// An endpoint can be a load balancer or a name for many nodes, so the number of endpoints says nothing about how many
// attempts are worthwhile. A busy node says so every second, but a silent one may still be merely slow. A client
// therefore leaves a silent attempt open while it starts the next one, and uses the first response.

import os from "node:os";

import { onAbort } from "./cancellation.js";
import { Connection } from "./connection.js";
import { ConnectTimeout } from "./dialer.js";
import { RoostError, Unavailable, isRefusal } from "./errors.js";
import { clearFailure, nodeKey, recentFailures, recordFailure } from "./failures.js";
import { hostOf } from "./names.js";

// A silent attempt gets this share of the call's remaining time before the next one starts, within these bounds.
const STAGGER_FRACTION = 0.4;
const STAGGER_MS_MIN = 500;
export const STAGGER_MS_MAX = 2_000;
// A large request is slow by nature, and expensive to repeat. It gets another ms for so many bytes, up to half of the timeout.
const BYTES_PER_MS = 50;
// How many attempts of a call are usually open. One more replaces the second oldest, so a slow node can still respond.
const OPEN_ATTEMPTS_MAX = 3;
// How long a busy cluster gets before another attempt. This outlasts a node's queue for new clients, which takes 5 s.
export const BUSY_MS_MAX = 10_000;
// The pause after a failed attempt doubles within these bounds.
const PAUSE_MS_MIN = 50;
export const PAUSE_MS_MAX = 2_000;
// A longer timer would fire immediately.
const TIMER_MS_MAX = 2 ** 31 - 1;
// How far `now` can be behind.
const CLOCK_STEP_MS = 10;

/** Returns a monotonic time in ms that keeps running while the machine is suspended. On Linux, the usual one stops. */
export const now = () => (process.platform === "linux" ? os.uptime() * 1_000 : performance.now());

/**
 * @typedef {object} Options
 * @property {object} [body] Sent as JSON, unless it is a buffer.
 * @property {object} [headers]
 * @property {number} timeout Nothing is sent later than so many ms after `since`.
 * @property {number} [since]
 * @property {number} [stagger] How long the latest attempt may be silent before another one starts.
 * @property {import("./write.js").Write} [write] Required if the request must not be applied twice.
 * @property {Array<AbortSignal | undefined>} [signals] Nothing is sent after one of them is aborted.
 * @property {boolean} [isStream] See `Connection`.
 * @property {boolean} [statesAddresses] See `Connection`.
 * @property {boolean} [isFenced] Whether it is a write that the cluster only applies while a lock is held.
 * @property {number} [patientUntil] Until when it can afford to wait for the name server as long as a new session does.
 * @property {boolean} [isBackground] Whether the process may exit during the call.
 * @property {Connection} [firstRoute] What the first attempt uses if there is no idle connection. It may still be busy.
 * @property {number} [dueAt] When the response is needed. Attempts become more frequent towards that time.
 * @property {boolean} [needsQuorum] False if a lone survivor can respond, so that every endpoint has to be tried early.
 * @property {boolean} [needsAgreement] Whether a refusal only counts once no endpoint accepts the request. A node that has
 *   lost its disk knows no users.
 * @property {() => void} [onSent] Is told when an attempt is sent.
 * @property {(error: Error) => boolean | void} [onProblem] Is told of each failed or silent attempt. If it returns true, the
 *   call ends with that error.
 * @property {(connection: Connection) => void} [onUnfinished] Takes the connection of the oldest open attempt if the call
 *   ends without a response. It would otherwise be closed.
 */

/** @typedef {{connection: Connection, sentAt: number, isReused: boolean, isSent: boolean, busyAt?: number}} Attempt */

/**
 * Sends a request that is safe to repeat. Throws the cluster's rejection, or `Unavailable` at the deadline.
 *
 * @param {import("./registry.js").Registry} registry
 * @param {string} method
 * @param {string} url
 * @param {Options} options
 * @returns {Promise<{body: any, sentAt: number, connection: Connection}>} The first response, and when its request was sent.
 */
export function call(registry, method, url, options) {
  return new Promise((resolve, reject) => new Call(registry, method, url, options).run(resolve, reject));
}

/** One request and its attempts. */
class Call {
  #registry;
  #request;
  #options;
  #timeout;
  #deadline;

  /** @type {Attempt[]} */
  #open = [];
  /** @type {import("./failures.js").Node[]} The nodes of the attempts that have ended, with the latest one last. */
  #tried = [];
  /** @type {Map<string, Error | undefined>} Any refusal of each endpoint that has been tried. */
  #verdicts = new Map();
  /** @type {Connection | undefined} The first route, if an idle connection has taken its place. */
  #unused;
  #problem;
  #pause = PAUSE_MS_MIN;
  #mayRepeat = true;

  #resolve;
  #reject;
  #stopListening;
  #deadlineTimer;
  #nextTimer;
  #nextImmediate;

  /**
   * @param {import("./registry.js").Registry} registry
   * @param {string} method
   * @param {string} url
   * @param {Options} options
   */
  constructor(registry, method, url, options) {
    const { body, timeout, since = now(), isStream, statesAddresses } = options;
    const payload = body && !Buffer.isBuffer(body) ? Buffer.from(JSON.stringify(body)) : body;
    // A session or a lock already ties a request to its cluster.
    const isTied = options.headers?.["Roost-Session"] || options.isFenced;
    const choosesCluster = method !== "GET" && !isStream && !isTied;

    this.#registry = registry;
    this.#request = { method, url, body: payload, isStream, statesAddresses, choosesCluster };
    this.#options = options;
    this.#timeout = Math.min(Math.max(Math.ceil(timeout), 1), TIMER_MS_MAX);
    this.#deadline = since + this.#timeout;
  }

  /** @type {(resolve: (reply: object) => void, reject: (error: unknown) => void) => void} */
  run(resolve, reject) {
    const signals = this.#options.signals?.filter(Boolean) ?? [];
    for (const signal of signals) signal.throwIfAborted();
    this.#resolve = resolve;
    this.#reject = reject;
    this.#stopListening = onAbort(signals, reason => this.#giveUp(reason));

    const left = this.#deadline - now();
    if (left <= 0) return this.#expire();
    this.#deadlineTimer = this.#timer(left, () => this.#expire());

    const { firstRoute } = this.#options;
    const idle = this.#registry.takeIdle(this.#request.choosesCluster);
    this.#unused = idle && firstRoute;
    this.#start(idle ?? firstRoute);
  }

  /** @type {(ms: number, action: () => void) => NodeJS.Timeout} */
  #timer(ms, action) {
    const timer = setTimeout(action, Math.min(Math.max(Math.ceil(ms), 1), TIMER_MS_MAX));
    return this.#options.isBackground ? timer.unref() : timer;
  }

  /** @type {(ms: number, action: () => void) => void} */
  #schedule(ms, action) {
    this.#unschedule();
    this.#nextTimer = this.#timer(ms, () => {
      // If the event loop was blocked, a response may be waiting, and timers run before it is read.
      this.#nextImmediate = setImmediate(action);
    });
  }

  #unschedule() {
    clearTimeout(this.#nextTimer);
    clearImmediate(this.#nextImmediate);
  }

  #connect() {
    const avoided = [...recentFailures(), ...this.#tried, ...this.#open.map(({ connection }) => connection.node)];
    const rank = endpoint => avoided.findLastIndex(node => node.endpoint === endpoint);
    // The name server may hang, and then only a name with an old address can help.
    const isUnknown = endpoint => this.#open.length > 0 && this.#isUnknown(endpoint);
    const [endpoint] = this.#registry.endpoints.toSorted((a, b) => rank(a) - rank(b) || isUnknown(a) - isUnknown(b));
    return new Connection({ endpoint }, avoided);
  }

  /**
   * Returns whether the endpoint's name has no old address.
   *
   * @param {string} endpoint
   */
  #isUnknown(endpoint) {
    const { names, urls } = this.#registry;
    return !names.oldAddresses(hostOf(urls.get(endpoint))).length;
  }

  /** @param {Connection} connection */
  #start(connection = this.#connect()) {
    const attempt = { connection, sentAt: now(), isReused: Boolean(connection.socket), isSent: false };
    this.#open.push(attempt);
    this.#awaitSilence(attempt);
    connection.onBusy = () => (attempt.busyAt = now());

    const { write, onSent, dueAt = this.#deadline, patientUntil = -Infinity } = this.#options;
    const timeLeft = () => dueAt - now();
    const patienceLeft = () => (this.#request.choosesCluster ? Infinity : patientUntil - now());
    const beforeSending = () => {
      // If the event loop was blocked, the connection can be ready before the deadline's timer runs.
      if (now() >= this.#deadline) return this.#expire();
      attempt.isSent = true;
      // A completed handshake also shows that the node is working.
      if (!attempt.isReused && connection.socket?.encrypted) attempt.busyAt = now();
      write?.noteSent(attempt);
      onSent?.();
    };

    const headers = { ...this.#options.headers, ...write?.headers(this.#registry.seenZxid) };
    connection.exchange(this.#registry, { ...this.#request, headers, timeLeft, patienceLeft, beforeSending }).then(
      body => this.#open.includes(attempt) && this.#accept(attempt, undefined, body),
      error => this.#open.includes(attempt) && this.#fail(attempt, error),
    );
  }

  /**
   * Returns how long an attempt may be silent.
   *
   * @param {number} start
   */
  #silence(start) {
    const { stagger, dueAt } = this.#options;
    if (stagger) return start < dueAt ? Math.min(stagger, Math.max((dueAt - start) / 4, STAGGER_MS_MIN)) : stagger;

    const usual = Math.min((this.#deadline - start) * STAGGER_FRACTION, STAGGER_MS_MAX);
    return Math.max(Math.min(usual + (this.#request.body?.length ?? 0) / BYTES_PER_MS, this.#timeout / 2), STAGGER_MS_MIN);
  }

  /** @param {Attempt} attempt */
  #awaitSilence(attempt) {
    const { connection, sentAt, isReused } = attempt;
    const { dueAt } = this.#options;
    // Calls that retry in step can get the same node from a round-robin balancer every time.
    const jitter = 1 + Math.random() / 5;
    const usual = this.#silence(sentAt);
    const brief = Math.min(usual, STAGGER_MS_MIN);

    const moveOn = () => {
      // A copy would only add to the load of a busy node, so its notice starts the silence anew.
      const busyAt = Math.max(...this.#open.map(open => open.busyAt ?? -Infinity));
      const patience = busyAt + this.#silence(busyAt) * jitter - now();
      if (patience > 0) return this.#schedule(patience, moveOn);

      const { endpoint } = connection.node;
      if (this.#report(endpoint, new RoostError("timeout", `${endpoint} does not answer`, 0, true))) this.#retry();
    };
    this.#schedule(brief * jitter, () => {
      const hasReachedNode = isReused ? attempt.isSent : connection.isEstablished;
      if (!hasReachedNode && this.#open.length < OPEN_ATTEMPTS_MAX) return moveOn();

      const left = (sentAt < dueAt ? dueAt : this.#deadline) - sentAt;
      const silence = this.#isClusterBusy() ? Math.max(usual, Math.min(left / 2, BUSY_MS_MAX)) : usual;
      this.#schedule((silence - brief) * jitter, moveOn);
    });
  }

  /** Only a minority of a working cluster can hang. Fewer than three endpoints may be load balancers. */
  #isClusterBusy() {
    const count = this.#registry.endpoints.length;
    const connections = this.#open.map(({ connection }) => connection);
    const silent = new Set(connections.filter(({ isEstablished }) => isEstablished).map(({ node }) => node.endpoint));

    if (this.#options.needsQuorum === false && new Set([...this.#verdicts.keys(), ...silent]).size < count) return false;
    return count >= 3 && silent.size > count / 2;
  }

  #retry() {
    if (now() >= this.#deadline) return this.#expire();
    if (this.#open.length >= OPEN_ATTEMPTS_MAX) {
      const [oldest, ...replaced] = this.#open;
      const latest = replaced.pop();
      // An attempt that has no address yet must not displace one that has. Both stay open, because either the name server
      // or the node may hang.
      const isUnknown = ({ connection }) => this.#isUnknown(connection.node.endpoint);
      if (isUnknown(latest) && !latest.connection.isEstablished && !isUnknown(replaced[0])) replaced.shift();

      for (const attempt of replaced) {
        // If every attempt were replaced before it times out, some socket would always be connecting.
        if (this.#options.isBackground && oldest.connection.isEstablished && !attempt.connection.isEstablished) {
          return this.#fail(attempt, new ConnectTimeout(`cannot connect to ${attempt.connection.node.endpoint}`));
        }
        this.#discard(attempt);
      }
    }

    // Behind a load balancer, an idle connection may lead to the node that has just failed.
    this.#start();
  }

  /** @type {(winner: Attempt, error?: Error, body?: any) => void} */
  #accept(winner, error, body) {
    // Only a node that was overtaken has failed.
    const { connection, sentAt } = winner;
    for (const attempt of this.#open.slice(0, this.#open.indexOf(winner))) recordFailure(attempt.connection.node);
    clearFailure(connection.node);

    this.#remove(winner);
    this.#finish();
    if (error || !this.#request.isStream) this.#registry.release(connection);
    if (error) this.#reject(error);
    else this.#resolve({ body, sentAt, connection });
  }

  /** @type {(attempt: Attempt, error: any) => void} */
  #fail(attempt, error) {
    const { write, needsAgreement } = this.#options;
    write?.noteError(attempt, error);
    if (error instanceof TypeError) return this.#giveUp(error);

    if (write && error.code === "key_forgotten") {
      this.#remove(attempt);
      this.#mayRepeat = write.advance(error, now() + CLOCK_STEP_MS);
      if (this.#mayRepeat) return this.#start(attempt.connection);
    } else if (error.status === 410 || (isRefusal(error) && !needsAgreement)) {
      return this.#accept(attempt, error);
    }

    this.#problem = error;
    this.#remove(attempt);
    attempt.connection.close();
    if (this.#mayRepeat) return this.#backOff(attempt, error);

    // Only an attempt that is still open can tell the outcome.
    this.#unschedule();
    if (!this.#open.length) this.#expire();
  }

  /** @type {(attempt: Attempt, error: any) => void} */
  #backOff(attempt, error) {
    // Nodes and proxies close idle connections, which is no failure.
    if (attempt.isReused && !(error instanceof RoostError)) return this.#retry();

    // A socket keeps the process alive while it connects, so there has to be a moment at which none does.
    if (error instanceof ConnectTimeout && this.#options.isBackground) {
      for (const other of this.#open.filter(({ connection }) => !connection.isEstablished)) this.#discard(other);
    }
    this.#discard(attempt, error);
    if (!this.#report(attempt.connection.node.endpoint, error)) return;

    // Only a busy node's advice also applies to the other nodes.
    const left = now() < this.#options.dueAt ? this.#options.dueAt - now() : this.#timeout;
    const advised = error.status === 429 ? Math.min(error.retryAfter, left * STAGGER_FRACTION, BUSY_MS_MAX) : 0;
    this.#schedule(Math.max(this.#pause, advised) * (1 + Math.random() / 2), () => this.#retry());
    this.#pause = Math.min(2 * this.#pause, this.#silence(now()), PAUSE_MS_MAX);
  }

  /** @param {Attempt} attempt */
  #remove(attempt) {
    this.#open = this.#open.filter(other => other !== attempt);
  }

  /** @type {(attempt: Attempt, error?: Error) => void} */
  #discard(attempt, error) {
    const { node } = attempt.connection;
    this.#remove(attempt);
    attempt.connection.close();
    this.#tried = [...this.#tried.filter(other => nodeKey(other) !== nodeKey(node)), node];
    if (!isRefusal(error)) recordFailure(node);
  }

  /**
   * Notes what an endpoint has made of the request. Returns whether the call goes on.
   *
   * @type {(endpoint: string, error: any) => boolean}
   */
  #report(endpoint, error) {
    // At first, a node with a temporary error may still accept the request, for example after an election.
    const isSettled = !error.status || this.#pause >= Math.min(this.#silence(now()), PAUSE_MS_MAX);
    if (isRefusal(error)) this.#verdicts.set(endpoint, error);
    else if (isSettled) this.#verdicts.set(endpoint, undefined);

    const refusal = this.#verdicts.size === this.#registry.endpoints.length && [...this.#verdicts.values()].find(Boolean);
    const reason = this.#options.onProblem?.(error) ? error : refusal;
    if (reason) this.#giveUp(reason);
    return !reason;
  }

  #expire() {
    const problem = this.#problem;
    let reason = problem?.message || problem?.code || "the request timed out";
    // A node that says "not applied" knows nothing about the other attempts.
    if (this.#request.method !== "GET" && problem?.status) {
      reason = `the write may have been applied, although one attempt failed with ${reason}`;
    }

    for (const { connection } of this.#open) recordFailure(connection.node);
    const error = new Unavailable("unreachable", `no response from ${this.#registry.endpoints.join(", ")}: ${reason}`, 0, true);
    this.#giveUp(Object.assign(error, { cause: problem }));
  }

  /** @param {unknown} reason */
  #giveUp(reason) {
    const { onUnfinished } = this.#options;
    if (onUnfinished && this.#open.length) onUnfinished(this.#open.shift().connection);
    for (const { connection, sentAt } of this.#open) {
      if (connection === this.#options.firstRoute) connection.sendWithoutWaiting();
      if (now() >= sentAt + STAGGER_MS_MIN) recordFailure(connection.node);
    }

    this.#finish();
    this.#reject(reason);
  }

  #finish() {
    clearTimeout(this.#deadlineTimer);
    this.#unschedule();
    this.#stopListening();
    this.#unused?.close();
    for (const { connection } of this.#open.splice(0)) connection.close();
  }
}
