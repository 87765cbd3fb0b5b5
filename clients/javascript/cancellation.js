// Stops calls.

/** @type {WeakMap<AbortSignal, Set<(reason: unknown) => void>>} */
const listeners = new WeakMap();

/** @this {AbortSignal} */
function notify() {
  for (const listener of listeners.get(this)) listener(this.reason);
}

/**
 * Calls `listener` when one of `signals` is aborted. Returns a function that stops listening.
 *
 * The calls of a batch share one event listener, because Node.js warns about more than ten.
 *
 * @param {AbortSignal[]} signals
 * @param {(reason: unknown) => void} listener
 */
export function onAbort(signals, listener) {
  for (const signal of signals) {
    signal.addEventListener("abort", notify);
    listeners.set(signal, (listeners.get(signal) ?? new Set()).add(listener));
  }

  return () => {
    for (const signal of signals) {
      listeners.get(signal).delete(listener);
      if (!listeners.get(signal).size) signal.removeEventListener("abort", notify);
    }
  };
}
