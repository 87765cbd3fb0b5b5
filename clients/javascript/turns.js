// Limits how many calls are in progress, because each needs a connection.

import { onAbort } from "./cancellation.js";

// How many calls are in progress at a time. Further ones wait.
const CALLS_MAX = 32;

/** A semaphore that serves calls in the order of their arrival. */
export class Turns {
  #free = CALLS_MAX;
  /** @type {Array<{start?: () => void}>} A call that was cancelled has no `start`. */
  #waiting = [];

  /**
   * Runs `task` when its turn comes, unless one of `signals` is aborted first.
   *
   * @template T
   * @param {AbortSignal[]} signals
   * @param {() => Promise<T>} task
   */
  async run(signals, task) {
    for (const signal of signals) signal.throwIfAborted();
    if (this.#free) this.#free--;
    else await this.#wait(signals);

    try {
      return await task();
    } finally {
      this.#passOn();
    }
  }

  /** @param {AbortSignal[]} signals */
  #wait(signals) {
    let stopListening;
    return new Promise((start, reject) => {
      const waiter = { start };
      this.#waiting.push(waiter);
      stopListening = onAbort(signals, reason => {
        waiter.start = undefined;
        reject(reason);
      });
    }).finally(stopListening);
  }

  #passOn() {
    const next = this.#waiting.findIndex(({ start }) => start);
    if (next >= 0) return this.#waiting.splice(0, next + 1)[next].start();
    this.#waiting = [];
    this.#free++;
  }
}
