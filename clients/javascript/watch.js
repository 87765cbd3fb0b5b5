// What followed values and followed children have in common.

import { setImmediate } from "node:timers/promises";

import { onAbort } from "./cancellation.js";
import { RoostError } from "./errors.js";
import { Feed } from "./feed.js";
import { isSettledWithin, log, promise } from "./stream.js";

const FIRST_STATE_MS = 10_000;
// How long a watch that has been suspended waits for the current state before it uses its last one.
const REFRESH_MS = 5_000;
// A loop that waits for the next change sets a timer of this length, which keeps the process alive.
const LOOP_TIMER_MS = 3_600_000;
// How many watches that only loops have used stay subscribed after those loops. Most of them have been discarded, but the
// garbage collector may take a long time, and each can hold a connection.
const IDLE_WATCHES_MAX = 8;

/** @type {Set<Watch>} Those watches, with the oldest first. */
const idleWatches = new Set();

/**
 * `allowsStale` is undefined if the application has no such choice. `closed` is the signal of the client.
 *
 * @typedef {{settings: import("./settings.js").Settings, allowsStale?: boolean, closed: AbortSignal}} Scope
 */

/**
 * The state of a target, which a feed keeps up to date. A subclass has `replace(znodes)`, which takes a whole state, and
 * `apply(changes)`, which takes the changes of one transaction. Its `revision` differs whenever its `state` does.
 */
export class Watch {
  /** @type {Feed | undefined} */
  feed;
  /** @type {number | undefined} A zxid up to which the state is complete. The feed may be further. */
  position;
  hasState = false;
  isCurrent = false;
  isClosed = false;
  /** Whether reading `state` makes a copy. */
  isCopied = false;

  #hint;
  #stopListening;
  #awaitsRefresh = false;
  /** @type {Error | undefined} */
  #refusal;
  #changed = promise();
  /** How many loops and calls are using the watch. */
  #users = 0;
  #isKept = false;

  /**
   * @param {string} target
   * @param {Scope} scope
   */
  constructor(target, { settings, allowsStale, closed }) {
    closed.throwIfAborted();
    this.target = target;
    this.settings = settings;
    this.allowsStale = Boolean(allowsStale);
    this.#hint = allowsStale === false ? "; pass allowStale: true to start without a quorum" : "";
    this.#stopListening = onAbort([closed], () => this.close());
  }

  /** @param {boolean} isCurrent */
  confirm(isCurrent) {
    this.hasState = true;
    this.isCurrent = isCurrent;
    this.#refusal = undefined;
    this.endRefresh();
  }

  /** @param {Error} error */
  refuse(error) {
    if (this.hasState && !this.#refusal) log(`cannot follow ${this.target} any more, and keeps its last value: ${error.message}`);
    this.#refusal = error;
    this.endRefresh();
  }

  endRefresh() {
    this.#awaitsRefresh = false;
    this.notify();
  }

  notify() {
    this.#changed.settle();
    this.#changed = promise();
  }

  subscribe() {
    if (!this.feed && !this.isClosed) Feed.start(this);
  }

  /** Waits for a state that includes every write that was complete when the watch subscribed. */
  async waitForState(timeout = FIRST_STATE_MS) {
    this.subscribe();
    if (this.hasState && !this.#awaitsRefresh) return;

    this.#users++;
    const ends = performance.now() + (this.hasState ? Math.min(timeout, REFRESH_MS) : timeout);
    while ((!this.hasState || this.#awaitsRefresh) && !this.#refusal && !this.isClosed && performance.now() < ends) {
      await this.waitForChange(ends - performance.now());
    }
    this.#users--;

    if (this.hasState) return this.endRefresh();
    if (this.isClosed) throw new RoostError("timeout", `the subscription to ${this.target} was closed before its first state`);
    if (!this.#refusal) throw this.feed.noAnswer(this.#hint);

    // The application is likely to discard the object now. If it does not, its next call asks again.
    const refusal = this.#refusal;
    if (!this.#users) this.suspend();
    throw refusal;
  }

  waitForChange(timeout = LOOP_TIMER_MS) {
    return isSettledWithin(this.#changed, Math.min(timeout, LOOP_TIMER_MS));
  }

  /** Notes that the application reads the state outside of loops, so that it has to stay up to date. */
  keep() {
    this.#isKept = true;
    idleWatches.delete(this);
  }

  beginLoop() {
    this.#users++;
    idleWatches.delete(this);
  }

  endLoop() {
    if (--this.#users > 0 || this.isClosed) return;
    if (!this.hasState) return this.suspend();
    if (!this.#isKept) idleWatches.add(this);

    const [oldest] = idleWatches;
    if (idleWatches.size > IDLE_WATCHES_MAX) oldest.suspend();
  }

  /** Starts from a new snapshot, on another feed at the same node. */
  restart() {
    const node = this.feed?.node;
    this.suspend();
    this.subscribe();
    if (this.feed) this.feed.node = node;
  }

  /** Leaves the feed. The next use starts from a new snapshot. */
  suspend() {
    idleWatches.delete(this);
    this.feed?.remove(this);
    this.position = this.#refusal = undefined;
    this.isCurrent = false;
    this.#awaitsRefresh = this.hasState;
  }

  /** Yields the current state, and then each different one. */
  async *states() {
    await this.waitForState();
    for (let last; !this.isClosed; ) {
      if (this.revision !== last) {
        last = this.revision;
        yield this.state;
      } else {
        await this.waitForChange();
        // The changes that have arrived together need only one copy.
        if (this.isCopied) await setImmediate();
      }
    }
  }

  close() {
    this.isClosed = true;
    this.#stopListening();
    this.suspend();
    this.endRefresh();
  }
}

const discarded = new FinalizationRegistry(watch => watch.close());

/** The application's side of a watch. No feed refers to it, so the watch ends when it is collected. */
export class Followed {
  #watch;

  /** @param {Watch} watch */
  constructor(watch) {
    this.#watch = watch;
    discarded.register(this, watch);
  }

  /** Whether no node currently confirms the state. */
  get stale() {
    if (this.#watch.hasState) this.#watch.subscribe();
    return !this.#watch.isCurrent;
  }

  /**
   * Returns the latest state. Waits only for the first one, for at most `timeout` ms.
   *
   * @param {number} [timeout]
   */
  async get(timeout) {
    this.#watch.keep();
    await this.#watch.waitForState(timeout);
    return this.#watch.state;
  }

  /**
   * Runs a loop over the watch of `followed`, which cannot be collected meanwhile.
   *
   * @param {Followed} followed
   * @param {(watch: any) => AsyncGenerator} steps
   */
  static async *loop(followed, steps) {
    followed.#watch.beginLoop();
    try {
      yield* steps(followed.#watch);
    } finally {
      followed.#watch.endLoop();
    }
  }

  /** Stops following, and ends all loops over this object. */
  close() {
    this.#watch.close();
  }

  [Symbol.dispose ?? Symbol.for("Symbol.dispose")]() {
    this.close();
  }
}
