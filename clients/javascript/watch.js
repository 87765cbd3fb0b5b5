// What followed values and followed children have in common.
//
// Programs often call `get()` once and discard the object, and the garbage collector may take a long time to notice. All
// objects that follow the same thing therefore share one connection.

import { Stream, isSettledWithin, log, promise } from "./stream.js";

// The keep-alive interval that a stream requests, and how long a node that has agreed to it may be silent.
const KEEP_ALIVE_MS = 1_500;
const KEEP_ALIVE_TIMEOUT_MS = 4_000;
// How long any other node may be silent.
const SILENCE_MS = 25_000;
const FIRST_STATE_MS = 10_000;
// A loop that waits for the next change sets a timer of this length, which keeps the process alive.
const LOOP_TIMER_MS = 3_600_000;

// A node without a quorum would start from a state that may be older than the last one.
export const CONFIRMED = { consistency: "linearizable" };

/** @type {Map<string, Watch>} */
const watches = new Map();
const discarded = new FinalizationRegistry(leave);

/** @param {string} key */
function leave(key) {
  const watch = watches.get(key);
  if (--watch.users > 0) return;
  watches.delete(key);
  watch.stop();
}

/** A stream that keeps some state up to date. */
export class Watch extends Stream {
  users = 0;
  /** The number of requests so far, and the number of the last one whose response has confirmed the state. */
  requests = 0;
  confirmedRequest = 0;
  isCurrent = false;
  /** @type {Error | undefined} */
  refusal;
  changed = promise();

  /**
   * @param {string} url
   * @param {import("./settings.js").Settings} settings
   */
  constructor(url, settings) {
    super("GET", url, SILENCE_MS, settings);
    this.headers["Roost-Keep-Alive-Ms"] = KEEP_ALIVE_MS;
  }

  fields() {
    this.requests++;
    return undefined;
  }

  /** @param {import("node:http").IncomingMessage} response */
  onResponse(response) {
    if (response.headers["roost-keep-alive-ms"]) this.request.setTimeout(KEEP_ALIVE_TIMEOUT_MS);
  }

  lost() {
    this.isCurrent = false;
  }

  /** @param {Error} error */
  refused(error) {
    // The client keeps trying, because a permission may be granted again.
    if (this.confirmedRequest && !this.refusal) {
      log(`cannot follow ${this.path} any more, and keeps its last value: ${error.message}`);
    }
    this.refusal = error;
    this.notify();
  }

  confirm() {
    this.confirmedRequest = this.requests;
    this.isCurrent = true;
    this.refusal = undefined;
    this.notify();
  }

  notify() {
    this.changed.settle();
    this.changed = promise();
  }
}

/** One object's use of a shared watch. It ends when it is closed or collected. */
export class Subscription {
  isClosed = false;
  #key;
  /** How many requests the watch had sent before the first use. */
  #earlierRequests;

  /**
   * @param {string} url
   * @param {import("./settings.js").Settings} settings
   * @param {(url: string, settings: import("./settings.js").Settings) => Watch} newWatch
   * @param {string} [owner] If given, only the subscriptions of this owner share the watch.
   */
  constructor(url, settings, newWatch, owner) {
    this.#key = JSON.stringify([url, settings, owner]);
    this.watch = watches.get(this.#key) ?? newWatch(url, settings);
    watches.set(this.#key, this.watch);

    this.watch.users++;
    discarded.register(this, this.#key, this);
  }

  get #hasState() {
    return this.watch.confirmedRequest > (this.#earlierRequests ?? Infinity);
  }

  get stale() {
    return this.isClosed || !this.#hasState || !this.watch.isCurrent;
  }

  /** Waits for the first state, which includes every write that was complete before the first call. */
  async waitForState(timeout = FIRST_STATE_MS) {
    const { watch } = this;
    const ends = performance.now() + timeout;
    this.#earlierRequests ??= watch.requests;
    if (!this.isClosed) watch.launch();

    while (!this.#hasState) {
      if (watch.refusal && watch.requests > this.#earlierRequests) throw watch.refusal;
      if (this.isClosed || performance.now() >= ends) throw watch.noAnswer();

      // An open stream may lag behind, so ask again. A request that others still wait for is not interrupted.
      if (watch.isCurrent && watch.confirmedRequest === watch.requests) watch.sendAgain();
      await isSettledWithin(watch.changed, Math.min(ends - performance.now(), LOOP_TIMER_MS));
    }
  }

  waitForChange() {
    return isSettledWithin(this.watch.changed, LOOP_TIMER_MS);
  }

  close() {
    if (this.isClosed) return;
    this.isClosed = true;
    discarded.unregister(this);
    leave(this.#key);
    this.watch.notify();
  }
}
