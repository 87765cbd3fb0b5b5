// Requests that are repeated until a node responds or their deadline passes.
//
// An endpoint can be a load balancer or a name for many nodes, so the number of endpoints says nothing about how many
// attempts are worthwhile. Nor can a client tell a node that hangs from a slow one. It therefore leaves a silent attempt
// open while it starts the next one, and uses the first response.

import os from "node:os";

import { abandonRequest, onAbort } from "./cancellation.js";
import { RoostError, Unavailable } from "./errors.js";
import { PAUSE_MS_MAX, PAUSE_MS_MIN } from "./stream.js";

// A silent attempt gets this share of the call's remaining time before the next one starts, within these bounds.
const STAGGER_FRACTION = 0.4;
const STAGGER_MS_MIN = 500;
export const STAGGER_MS_MAX = 2_000;
// A large request is slow by nature, and expensive to repeat. It gets another ms for so many bytes, up to half of the timeout.
const BYTES_PER_MS = 50;
// How many attempts of one call can be open. One more replaces the second oldest, so a slow node can still respond.
const OPEN_ATTEMPTS_MAX = 3;
// A longer timer would fire immediately.
const TIMER_MS_MAX = 2 ** 31 - 1;
// How far `now` can be behind.
const CLOCK_STEP_MS = 10;

/** Returns a monotonic time in ms that keeps running while the machine is suspended. On Linux, the usual one stops. */
export const now = () => (process.platform === "linux" ? os.uptime() * 1_000 : performance.now());

/**
 * @param {number} timeout
 * @param {number} left
 * @param {number} size
 */
function defaultStagger(timeout, left, size) {
  const usual = Math.min(left * STAGGER_FRACTION, STAGGER_MS_MAX);
  return Math.max(Math.min(usual + size / BYTES_PER_MS, timeout / 2), STAGGER_MS_MIN);
}

/** @param {Error} error */
export function isTransient(error) {
  return error instanceof RoostError ? error.isTemporary && error.status !== 410 : !(error instanceof TypeError);
}

/**
 * Calls `listener` just before the first byte of `request` is sent.
 *
 * @param {import("node:http").ClientRequest} request
 * @param {() => void} listener
 */
function beforeSending(request, listener) {
  request.once("socket", socket => {
    if (socket.connecting) socket.once(socket.encrypted ? "secureConnect" : "connect", listener);
    else listener();
  });
}

/**
 * Sends a request that is safe to repeat. Throws the cluster's rejection, or `Unavailable` `timeout` ms after `since`.
 *
 * Another attempt starts whenever the latest one has failed, or has been silent for `stagger` ms. A request that must not
 * be applied twice needs a `write`. Nothing is sent after the deadline, or after one of `signals` is aborted.
 *
 * @param {import("./stream.js").Registry} registry
 * @param {string} method
 * @param {string} url
 * @param {{body?: object, headers?: object, timeout: number, since?: number, stagger?: number,
 *   write?: import("./write.js").Write, signals?: Array<AbortSignal | undefined>}} options
 * @returns {Promise<{body: any, sentAt: number}>} The JSON of the first response, and when its request was sent.
 */
export function call(registry, method, url, { body, headers, timeout, since = now(), stagger, write, signals = [] }) {
  signals = signals.filter(Boolean);
  timeout = Math.min(Math.max(Math.ceil(timeout), 1), TIMER_MS_MAX);
  if (body && !Buffer.isBuffer(body)) body = Buffer.from(JSON.stringify(body));
  const deadline = since + timeout;
  const silence = () => stagger ?? defaultStagger(timeout, deadline - now(), body?.length ?? 0);

  return new Promise((resolve, reject) => {
    for (const signal of signals) signal.throwIfAborted();
    const attempts = new Set();
    let pause = PAUSE_MS_MIN;
    let problem;
    let nextTimer;
    let mayRepeat = true;

    const deadlineTimer = setTimeout(expire, Math.max(Math.floor(deadline - now()), 1));
    const stopListening = onAbort(signals, reason => finish(reject, reason));
    start(registry.branch());

    function retry() {
      for (const silent of attempts) silent.node.noteFailure();
      if (attempts.size >= OPEN_ATTEMPTS_MAX) abandon([...attempts][1]);
      start(registry.branch());
    }

    function start(node) {
      if (now() >= deadline) return expire();

      // A kept connection may lead to the node that is silent.
      const connection = attempts.size ? { agent: false } : {};
      const attempt = { node, request: undefined, sentAt: now() };
      attempts.add(attempt);
      // Calls that retry in step can get the same node from a round-robin balancer every time.
      retryAfter(silence() * (1 + Math.random() / 5));

      const began = request => {
        attempt.request = request;
        // If the event loop was blocked, the connection can be ready before the deadline's timer runs.
        beforeSending(request, () => (now() < deadline ? write?.noteSent(attempt) : expire()));
      };
      const allHeaders = { ...headers, ...write?.headers(registry.seen.zxid) };
      node.exchange(method, url, { body, headers: allHeaders, timeout, began, ...connection }).then(
        response => attempts.has(attempt) && succeed(attempt, { body: response, sentAt: attempt.sentAt }),
        error => attempts.delete(attempt) && fail(attempt, error),
      );
    }

    function retryAfter(ms) {
      clearTimeout(nextTimer);
      nextTimer = setTimeout(retry, ms);
    }

    function succeed(attempt, reply) {
      // Only a node that was overtaken has really failed. In a slow cluster, new connections would add to the load.
      const [oldest] = attempts;
      if (oldest !== attempt) oldest.node.dropConnections();
      attempts.delete(attempt);
      finish(resolve, reply);
    }

    function fail(attempt, error) {
      write?.noteError(attempt, error);
      if (write && error.code === "key_forgotten") {
        mayRepeat = write.advance(error, now() + CLOCK_STEP_MS);
        if (mayRepeat) return start(attempt.node);
      } else if (!isTransient(error)) {
        return finish(reject, error);
      }

      problem = error;
      if (mayRepeat) return backOff(attempt, error);

      // Only an attempt that is still open can tell the outcome.
      clearTimeout(nextTimer);
      if (!attempts.size) expire();
    }

    function backOff(attempt, error) {
      attempt.node.noteFailure();
      attempt.node.dropConnections();

      // Only a busy node's advice also applies to the other nodes.
      const advised = error.status === 429 ? Math.min(error.retryAfter, timeout * STAGGER_FRACTION) : 0;
      retryAfter(Math.max(pause, advised) * (1 + Math.random() / 2));
      pause = Math.min(2 * pause, silence(), PAUSE_MS_MAX);
    }

    function abandon(attempt) {
      attempts.delete(attempt);
      abandonRequest(attempt.request);
    }

    function expire() {
      let reason = problem?.message || problem?.code || "the request timed out";
      // A node that says "not applied" knows nothing about the other attempts.
      if (method !== "GET" && problem?.status) {
        reason = `the write may have been applied, although one attempt failed with ${reason}`;
      }

      const error = new Unavailable("unreachable", `no response from ${registry.endpoints.join(", ")}: ${reason}`, 0, true);
      finish(reject, Object.assign(error, { cause: problem }));
    }

    function finish(settle, outcome) {
      clearTimeout(deadlineTimer);
      clearTimeout(nextTimer);
      stopListening();
      attempts.forEach(abandon);
      settle(outcome);
    }
  });
}
