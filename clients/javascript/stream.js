// A request to the registry that is always open, at one node or another.

import { BUSY_MS_MAX, PAUSE_MS_MAX, call } from "./calls.js";
import { RoostError, Unavailable, isRefusal } from "./errors.js";
import { EventParser } from "./events.js";
import { recordFailure } from "./failures.js";
import { hostOf } from "./names.js";
import { Registry } from "./registry.js";

// How long a node may be silent before another one is asked too.
export const ANSWER_MS = 3_000;
// How long the attempts to open a stream may take before they start over.
export const OPEN_MS = 30_000;
// Changes that come at nearly the same time share one request.
export const GATHER_MS = 10;

export const log = text => console.warn(`roost: ${text}`);

/** Resolves after some time. Unlike other timers it does not keep the process alive. */
export const sleep = ms => new Promise(resolve => setTimeout(resolve, ms).unref());

/** A node has ended its response properly. */
export class EndOfStream extends Error {}

/**
 * A request whose answer does not end. It does not keep the process alive.
 *
 * A subclass has `serve`, which sends the request and handles its response, and `refused`, which takes a refusal in which all
 * nodes that answer agree, and returns whether to try again at once. Its `warnIfCutOff` is told of each failure.
 */
export class Stream {
  /** How long a response is read even if the request is outdated, so that frequent changes cannot starve the stream. */
  hold = 0;
  /** The node of the last response, unless something has failed since. Returning to it needs no name server. */
  node;

  constructor(path, silence, settings) {
    this.registry = new Registry(settings, { isSticky: true, isLongLived: true });
    this.headers = { Accept: "text/event-stream" };
    Object.assign(this, { path, silence });
  }

  /** Sends a request until a node accepts it, or the stream is interrupted. */
  call(method, url, options) {
    this.interruption = new AbortController();
    if (this.isClosed) this.interruption.abort();

    const onProblem = error => this.noteProblem(error);
    const usual = { headers: this.headers, timeout: OPEN_MS, stagger: ANSWER_MS, needsAgreement: true, onProblem };
    return call(this.registry, method, url, { ...usual, ...options, isBackground: true, signals: [this.interruption.signal] });
  }

  /** Called when an attempt has failed or is silent. Returns whether to end the call. */
  noteProblem(error) {
    this.problem = error;
    this.node = undefined;
    this.lost();
    this.warnIfCutOff(error);
    return false;
  }

  /** Passes the events of a response to `handle`, until the response ends or `handle` returns true. */
  async read({ body: response, connection }, silence, handle, parser = new EventParser()) {
    let isHeld = this.hold > 0;
    const leaveIfOutdated = () => this.isOutdated && !isHeld && !parser.isWithinLine && connection.close();
    const timer = setTimeout(() => {
      isHeld = false;
      leaveIfOutdated();
    }, this.hold).unref();

    this.reading = { connection, leaveIfOutdated };
    response.req.setTimeout(silence, () => response.destroy(new Error(`${connection.node.endpoint} has gone silent`)));
    try {
      for await (const piece of response) {
        for (const event of parser.feed(piece)) {
          if (await handle(event)) return connection.close();
          this.hasEvents = true;
        }
        leaveIfOutdated();
        this.checkAddress(connection);
      }
    } catch (error) {
      this.abandon(connection);
      throw error;
    } finally {
      clearTimeout(timer);
      this.reading = undefined;
    }
  }

  /** Leaves an old address once a late lookup has shown that the name has moved, perhaps to another cluster. */
  checkAddress({ isProvisional, node: { endpoint, address } }) {
    const { names, urls } = this.registry;
    if (isProvisional && !names.oldAddresses(hostOf(urls.get(endpoint))).includes(address)) {
      throw new Error(`${endpoint} no longer has the address ${address}`);
    }
  }

  /** Closes a connection. Unless the stream itself has interrupted it, later requests avoid its node. */
  abandon(connection) {
    if (!this.isClosed && !this.isOutdated) recordFailure(connection.node);
    connection.close();
  }

  /** Called when a connection has ended, or could not be opened. */
  lost() {}

  /** Sends the request again at once, because its fields have changed. */
  sendAgain() {
    this.outdate();
    this.interruption?.abort();
    this.wake?.();
  }

  /** Like `sendAgain`, but lets the attempts in progress and any pause finish. */
  outdate() {
    this.isOutdated = true;
    this.reading?.leaveIfOutdated();
  }

  /** Ends the request. */
  stop() {
    this.isClosed = true;
    this.interruption?.abort();
    this.reading?.connection.close();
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
    if (this.isClosed) return;
    await Promise.race([sleep(ms), new Promise(resolve => (this.wake = resolve))]);
  }

  async run() {
    while (!this.isClosed) {
      this.hasEvents = false;
      await this.serve().catch(error => this.isClosed || this.recover(error));
    }
  }

  async recover(error) {
    if (this.isOutdated && !(error instanceof RoostError)) return this.pause(GATHER_MS);

    this.node = undefined;
    this.lost();
    if (error instanceof Unavailable) return this.pause(GATHER_MS);
    this.problem = error;
    if (isRefusal(error) && (await this.refused(error))) return;
    this.warnIfCutOff(error);

    // All clients of a node lose it at the same moment. If it stops, it completes its answers, perhaps thousands.
    const isBroken = this.hasEvents && !(error instanceof EndOfStream);
    const spread = Math.min(this.silence / 4, PAUSE_MS_MAX) / (isBroken ? 4 : 1);
    const advised = Math.min(error.retryAfter ?? 0, BUSY_MS_MAX);
    await this.pause(advised * (1 + Math.random() / 2) || Math.random() * spread);
  }

  noAnswer(hint = "") {
    const { registry, problem } = this;
    const why = problem ? `: ${problem.message}` : "";
    return new RoostError("timeout", `no answer from the registry at ${registry.endpoints.join(", ")}${why}${hint}`);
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
