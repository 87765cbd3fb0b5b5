// Keeps the data of a page up to date. Each part is asked for by itself, so a slow answer delays no other part.

import { Refused } from './api.js';

// A part is asked for again at most this often. Where its answers take long, the pause is so many times as long.
const PAUSE_FACTOR = 3;
const PAUSE_MS_MIN = 500;
const PAUSE_MS_MAX = 10_000;

/** Returns a function that is asked at most so often, because its answers are large. */
export const atMostEvery = (pauseMs, ask) => Object.assign(ask, { pauseMs });

class Part {
  #ask;
  #arrived;
  #isAsking = false;
  /** The zxid that the next answer must have, and that of the last one. Infinity: the latest. */
  #wanted = 0;
  #zxid = 0;
  #restsUntil = 0;
  #isForbidden = false;
  #timer;

  constructor(ask, arrived) {
    this.#ask = ask;
    this.#arrived = arrived;
  }

  /** Asks again, but not before the pause after the last answer is over, and not if that answer has the change with this zxid. */
  refresh({ isUrgent = false, zxid = Infinity } = {}) {
    // Each refusal gets a line in the audit.
    if (zxid <= this.#zxid || (this.#isForbidden && !isUrgent)) return;
    this.#wanted = Math.max(this.#wanted, zxid);
    if (this.#isAsking || (this.#timer && !isUrgent)) return;
    clearTimeout(this.#timer);
    if (isUrgent) this.#run();
    else this.#timer = setTimeout(() => this.#run(), Math.max(this.#restsUntil - Date.now(), 0));
  }

  async #run() {
    const began = Date.now();
    const announced = this.#wanted;
    [this.#timer, this.#isAsking, this.#isForbidden, this.#wanted, this.#zxid] = [undefined, true, false, 0, 0];
    try {
      const value = await this.#ask();
      this.#zxid = value?.zxid ?? 0;
      // Behind a load balancer, this node may lag behind the one that announced the change. If so, ask once more.
      if (Number.isFinite(announced) && value?.zxid < announced) this.#wanted = Infinity;
      this.#arrived?.({ value });
    } catch (error) {
      if (!(error instanceof Refused)) throw error;
      this.#isForbidden = error.status === 403;
      this.#arrived?.({ error });
    } finally {
      this.#isAsking = false;
      this.#restsUntil = Date.now() + Math.min(Math.max(PAUSE_FACTOR * (Date.now() - began), this.#ask.pauseMs ?? PAUSE_MS_MIN), PAUSE_MS_MAX);
    }
    if (this.#wanted > this.#zxid && this.#arrived) this.refresh({ zxid: this.#wanted });
  }

  stop() {
    clearTimeout(this.#timer);
    this.#arrived = undefined;
  }
}

/**
 * Asks for all parts, `{name: function}`, and calls `arrived(name, {value} or {error})` for each answer. Returns `refresh`, to be
 * called when something has changed, for all parts or `only` for those with these names, and `stop`.
 */
export function follow(parts, arrived) {
  const all = Object.entries(parts).map(([name, ask]) => [name, new Part(ask, (result) => arrived(name, result))]);
  const refresh = ({ only, ...options } = {}) => all.forEach(([name, part]) => only?.includes(name) === false || part.refresh(options));
  refresh({ isUrgent: true });
  return { refresh, stop: () => all.forEach(([, part]) => part.stop()) };
}
