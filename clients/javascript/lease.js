// A session that renews itself, and knows until when it is certainly alive. `Lock` and `Session` are built on it.

import { randomUUID } from "node:crypto";
import { setTimeout as delay } from "node:timers/promises";

import { call, now } from "./calls.js";
import { Unavailable } from "./errors.js";
import { log } from "./stream.js";

// How many times a session is renewed per TTL.
const RENEWALS_PER_TTL = 4;
// How many attempts a silent heartbeat gets per TTL. A load balancer can send several in a row to a node that hangs.
const ATTEMPTS_PER_TTL = 16;
// The part of the TTL for which a holder relies on a heartbeat. The rest allows for clocks that run at different rates, and
// gives the holder time to stop.
const TRUSTED_FRACTION = 0.9;
// How long the client tries to open or to close a session.
export const SESSION_PATIENCE_MS = 10_000;
// How long and how often it then tries to close the session in the background. A cluster that recovers from an outage gives
// each session a new TTL, during which nobody else would get its lock.
const BACKGROUND_CLOSE_MS_MAX = 3_600_000;
const BACKGROUND_RETRY_MS = 1_000;
// The longest timer. Timers do not count the time in which the machine is suspended.
const WAIT_MS_MAX = 1_000;

/** One session. Until `hold` is called, nothing relies on it, so it outlasts any outage. It keeps the process alive. */
export class Lease {
  #registry;
  #ttl;
  #subject;
  #lossError;
  #token = "";
  #confirmedAt = -Infinity;
  /** How long the last successful heartbeat took. */
  #roundTrip = 0;
  #isReliedOn = false;
  /** From this zxid on, the session counts as lost if it has no znode. */
  #znodeZxid = Infinity;
  #ended = new AbortController();
  /** @type {Promise<void> | undefined} */
  #closing;
  #isClosed = false;
  /** @type {import("./connection.js").Connection | undefined} That of a heartbeat in flight when the session was closed. */
  #unfinished;

  /**
   * @param {import("./registry.js").Registry} registry
   * @param {number} ttl
   * @param {string} subject What messages call the session.
   * @param {Error} lossError The reason with which the signal is aborted after a loss.
   */
  constructor(registry, ttl, subject, lossError) {
    this.#registry = registry;
    this.#ttl = ttl;
    this.#subject = subject;
    this.#lossError = lossError;
  }

  get id() {
    return this.#token.split(".")[0];
  }

  get headers() {
    return { "Roost-Session": this.#token };
  }

  /** A signal that is aborted when the session is closed or may be lost. */
  get signal() {
    // After a pause, other code can run before the timer does.
    if (this.#isReliedOn && now() >= this.#deadline) this.lose();
    return this.#ended.signal;
  }

  /** Until when the session cannot expire. */
  get #deadline() {
    return this.#confirmedAt + this.#ttl * TRUSTED_FRACTION;
  }

  /**
   * Opens the session, and starts to renew it.
   *
   * @param {number} timeout
   * @param {AbortSignal} [signal]
   */
  async open(timeout, signal) {
    // A repeated request returns the session of the first one, so its time counts from now.
    this.#confirmedAt = now();
    const body = { timeout_ms: Math.round(this.#ttl) };
    const headers = { "Idempotency-Key": randomUUID() };
    const reply = await call(this.#registry, "POST", "/v1/sessions", { body, headers, timeout, signals: [signal] });

    this.#token = reply.body.token;
    this.#ttl = reply.body.timeout_ms;
    this.#renewUntilOver();
  }

  /** Starts to rely on the session. Returns false if its last confirmation is too old, as after a pause. */
  hold(znodeZxid = Infinity) {
    if (this.signal.aborted || now() >= this.#confirmedAt + this.#ttl / 2) return false;
    this.#isReliedOn = true;
    this.#znodeZxid = znodeZxid;
    this.#watchDeadline();
    return true;
  }

  /**
   * Records that the leader has confirmed a request of this session.
   *
   * @param {number} sentAt
   */
  confirm(sentAt) {
    if (!this.signal.aborted) this.#confirmedAt = Math.max(this.#confirmedAt, sentAt);
  }

  /**
   * Sends a heartbeat.
   *
   * @param {AbortSignal} [signal]
   */
  async renew(signal) {
    // Early retries help against a node that hangs, but would only add to the load of a slow cluster.
    const stagger = Math.min(this.#ttl / ATTEMPTS_PER_TTL + 2 * this.#roundTrip, this.#ttl / RENEWALS_PER_TTL);
    const options = {
      headers: this.headers,
      signals: [this.signal, signal],
      timeout: this.#ttl,
      stagger,
      dueAt: this.#deadline,
      onUnfinished: connection => (this.#isClosed && !this.#unfinished ? (this.#unfinished = connection) : connection.close()),
    };
    const { body, sentAt } = await call(this.#registry, "PUT", `/v1/sessions/${this.id}`, options);
    this.#roundTrip = now() - sentAt;

    // Somebody may have deleted the lock's znode.
    if (body.ephemerals === 0 && body.zxid >= this.#znodeZxid) this.lose();
    this.confirm(sentAt);
  }

  /** Stops relying on the session. It stays open, so that the holder has the rest of the TTL to stop. */
  lose() {
    if (this.#ended.signal.aborted) return;
    this.#ended.abort(this.#lossError);
    if (this.#isReliedOn) log(`${this.#subject} may be lost`);
  }

  /**
   * Closes the session. If no node responds in time, that continues in the background.
   *
   * @param {unknown} reason The reason with which the signal is aborted.
   */
  close(reason) {
    this.#isClosed = true;
    this.#ended.abort(reason);
    return (this.#closing ??= this.#delete());
  }

  async #delete() {
    if (!this.#token) return;
    const send = options => call(this.#registry, "DELETE", `/v1/sessions/${this.id}`, { headers: this.headers, ...options });

    try {
      await send({ timeout: Math.min(this.#ttl, SESSION_PATIENCE_MS), firstRoute: this.#unfinished });
    } catch (error) {
      if (error.status !== 410) log(`cannot release ${this.#subject} now, so it may last until its ttl ends: ${error.message}`);
      if (error instanceof Unavailable) {
        send({ timeout: BACKGROUND_CLOSE_MS_MAX, stagger: BACKGROUND_RETRY_MS, isBackground: true }).catch(() => {});
      }
    }
  }

  async #renewUntilOver() {
    while (!this.signal.aborted) {
      const dueIn = this.#confirmedAt + this.#ttl / RENEWALS_PER_TTL - now();
      try {
        await (dueIn > 0 ? this.#sleep(dueIn) : this.renew());
      } catch (error) {
        if (error?.status === 410) this.lose();
        await this.#sleep(this.#ttl / ATTEMPTS_PER_TTL);
      }
    }
  }

  async #watchDeadline() {
    while (!this.signal.aborted) await this.#sleep(this.#deadline - now());
  }

  /**
   * Waits for at most `ms`, and no longer than the session lasts.
   *
   * @param {number} ms
   */
  #sleep(ms) {
    return delay(Math.min(Math.max(ms, 1), WAIT_MS_MAX), undefined, { signal: this.#ended.signal }).catch(() => {});
  }
}
