// Requests that are repeated until a node responds or their deadline passes.
//
// An endpoint can be a load balancer or a name for many nodes, so the number of endpoints says nothing about how many
// attempts are worthwhile. Nor can a client tell a node that hangs from a slow one. It therefore leaves a silent attempt
// open while it starts the next one, and uses the first response.

import os from "node:os";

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
function isTransient(error) {
  return error instanceof RoostError ? error.isTemporary && error.status !== 410 : !(error instanceof TypeError);
}

/**
 * Sends a request that is safe to repeat. Throws `Unavailable` after `timeout` ms, or the cluster's rejection.
 *
 * Another attempt starts whenever the latest one has failed, or has been silent for `stagger` ms.
 *
 * @param {import("./stream.js").Registry} registry
 * @param {string} method
 * @param {string} url
 * @param {{body?: object, headers?: object, timeout: number, stagger?: number, signal?: AbortSignal}} options
 * @returns {Promise<{body: any, sentAt: number}>} The JSON of the first response, and when its request was sent.
 */
export function call(registry, method, url, { body, headers, timeout, stagger, signal }) {
  timeout = Math.min(Math.max(Math.ceil(timeout), 1), TIMER_MS_MAX);
  if (body && !Buffer.isBuffer(body)) body = Buffer.from(JSON.stringify(body));
  const deadline = now() + timeout;
  const silence = () => stagger ?? defaultStagger(timeout, deadline - now(), body?.length ?? 0);

  return new Promise((resolve, reject) => {
    signal?.throwIfAborted();
    const attempts = new Set();
    let pause = PAUSE_MS_MIN;
    let problem;
    let nextTimer;

    const deadlineTimer = setTimeout(expire, timeout);
    signal?.addEventListener("abort", cancel);
    start();

    function start() {
      for (const silent of attempts) silent.node.noteFailure();
      if (attempts.size >= OPEN_ATTEMPTS_MAX) abandon([...attempts][1]);

      // A kept connection may lead to the node that is silent.
      const connection = attempts.size ? { agent: false } : {};
      const attempt = { node: registry.branch(), request: undefined };
      const sentAt = now();
      attempts.add(attempt);
      // Calls that retry in step can get the same node from a round-robin balancer every time.
      startAfter(silence() * (1 + Math.random() / 5));

      const began = request => (attempt.request = request);
      attempt.node.exchange(method, url, { body, headers, timeout, began, ...connection }).then(
        response => attempts.has(attempt) && succeed(attempt, { body: response, sentAt }),
        error => attempts.delete(attempt) && fail(attempt, error),
      );
    }

    function startAfter(ms) {
      clearTimeout(nextTimer);
      nextTimer = setTimeout(start, ms);
    }

    function succeed(attempt, reply) {
      // Only a node that was overtaken has really failed. In a slow cluster, new connections would add to the load.
      const [oldest] = attempts;
      if (oldest !== attempt) oldest.node.dropConnections();
      attempts.delete(attempt);
      finish(resolve, reply);
    }

    function fail(attempt, error) {
      if (!isTransient(error)) return finish(reject, error);
      problem = error;
      attempt.node.noteFailure();
      attempt.node.dropConnections();

      // Only a busy node's advice also applies to the other nodes.
      const advised = error.status === 429 ? Math.min(error.retryAfter, timeout * STAGGER_FRACTION) : 0;
      startAfter(Math.max(pause, advised) * (1 + Math.random() / 2));
      pause = Math.min(2 * pause, silence(), PAUSE_MS_MAX);
    }

    function abandon(attempt) {
      attempts.delete(attempt);
      attempt.request?.destroy();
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

    function cancel() {
      finish(reject, signal.reason);
    }

    function finish(settle, outcome) {
      clearTimeout(deadlineTimer);
      clearTimeout(nextTimer);
      signal?.removeEventListener("abort", cancel);
      attempts.forEach(abandon);
      settle(outcome);
    }
  });
}
