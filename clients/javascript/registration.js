// Providers that this program registers.

import { AddressCheck, isHere } from "./address-check.js";
import { call, now } from "./calls.js";
import { RoostError, Unavailable, isRefusal } from "./errors.js";
import { ANSWER_MS, EndOfStream, Stream, isSettledWithin, log, promise } from "./stream.js";
import { Holders } from "./workers.js";
import { Write } from "./write.js";

// How long a program waits for a registry that does not answer, before it goes on without it.
const PATIENCE_MS = 5_000;
// The minimum pause before a provider that somebody has deregistered registers again, so that its absence is visible.
const RETURN_MS_MIN = 2_000;
// How long a drain waits for the consumers. Docker kills a container 10 s after SIGTERM, and its server needs time to stop too.
const DRAIN_MS = 5_000;
// How much longer than the grace period the deregistration may take if no node has accepted the drain.
const HURRY_MS = 500;

/** The registrations of this process, by what makes them the same provider. */
const present = new Map();

export class Registration extends Stream {
  answered = promise();
  /** Whether a request to register has been sent, and has no answer yet. */
  isRegistering = false;
  /** Whether heartbeats are all that the registration needs, and whether the last response reported a drain. */
  isRegistered = false;
  isDrained = false;
  /** When the timeout of `start` ends, if it has one. */
  startDueAt = Infinity;

  constructor(path, fields, ttl, settings) {
    super(`${path}/live`, ttl / 2, settings);
    this.headers["Roost-Heartbeats"] = "client";
    Object.assign(this, { service: path, name: decodeURIComponent(path.split("/").at(-1)), body: fields, ttl });
    const { host, port, id, group } = fields;
    this.place = JSON.stringify([path, host, port, id, group, [...this.registry.endpoints].sort()]);
  }

  /** Registers. An earlier registration of the same provider in this process is replaced. */
  async start(timeout) {
    const before = present.get(this.place);
    // By this key, each node knows that the registration belongs to this request.
    this.holders = before?.holders ?? new Holders(this.place);
    this.headers["Idempotency-Key"] = before?.headers["Idempotency-Key"] ?? this.holders.join();
    this.headers["Roost-Run-Id"] = this.holders.runId;
    present.set(this.place, this);
    if (before) {
      before.token = undefined;
      before.stop();
      before.registry.close();
    }
    this.startDueAt = now() + (timeout ?? Infinity);
    this.launch();
    const isAnswered = await isSettledWithin(this.answered, timeout ?? PATIENCE_MS);
    if (this.ended) throw this.ended;
    if (isAnswered) return;
    if (timeout !== undefined) throw this.noAnswer();
    this.isPatient = true;
    log(`${this.name} is not registered yet, but the client keeps trying: ${this.noAnswer().message}`);
  }

  /** Returns whether this machine has lost the address from which the registry chose the host. */
  hasMoved() {
    return this.chosen && !this.body.host && !isHere(this.address);
  }

  async fields() {
    if (this.hasMoved()) {
      // Nobody can reach the provider at that host any more. The registry has to choose another one.
      await this.deregister();
      this.chosen = undefined;
    }
    return { ...this.body, ...this.chosen, timeout_ms: this.ttl };
  }

  /** Goes on trying what was accepted before: a password may be replaced, for example. */
  refused(error) {
    const isNew = !this.id && !this.isPatient;
    if (!this.ended && !isNew) log(`${this.name} is not registered, but the client keeps trying: ${error.message}`);
    this.ended = error;
    if (isNew) this.isClosed = true;
    this.answered.settle();
  }

  async serve() {
    // A failed node does not end the session. Unlike a registration, a heartbeat never waits for a login.
    const needsOnlyHeartbeat = this.isRegistered && this.token && !this.isOutdated && !this.hasMoved();
    const pause = await (needsOnlyHeartbeat ? this.renew() : this.register());
    if (this.isRegistered && (this.body.status ?? "up") === "up" && !this.isDrained && !this.isClosed) this.addressCheck.run();
    if (!this.isOutdated) await this.pause(pause);
  }

  noteProblem(error) {
    super.noteProblem(error);
    return this.hasMoved() || (this.isClosed && error.code !== "timeout");
  }

  warnIfCutOff(error) {
    const isOverdue = now() >= this.renewedAt + 4 * this.heartbeatInterval;
    if (!isOverdue || this.isPatient || this.ended || this.isClosed || isRefusal(error)) return;
    this.isPatient = true;
    const reason = this.noAnswer().message.replace("timeout: ", "");
    log(`${this.name} may no longer be registered, but the client keeps trying: ${reason}`);
  }

  /**
   * Returns until when a request may wait for the name server, which may name another cluster by now. Half of the time remains
   * for the request itself, before `start` gives up or the session expires.
   */
  patientUntil() {
    const left = (this.renewedAt ? this.renewedAt + 4 * this.heartbeatInterval : this.startDueAt) - now();
    return left > 0 ? now() + left / 2 : Infinity;
  }

  /** Every request of the stream is a registration or a heartbeat. */
  call(method, url, options) {
    return super.call(method, url, { ...options, patientUntil: this.patientUntil() });
  }

  /**
   * Registers, ends the request, and returns the pause before the first heartbeat. While the request is open, the registry
   * would keep the provider registered even if the program hangs, because the system keeps the connection.
   */
  async register() {
    this.isRegistered = this.isOutdated = this.isDrained = false;
    const onSent = () => (this.isRegistering = true);
    const options = { body: await this.fields(), isStream: true, statesAddresses: !this.body.host, onSent };

    try {
      const reply = await this.call("POST", this.path, options);
      const { connection } = reply;
      const address = connection.localAddress;
      const registered = await this.awaitRegistered(reply);
      this.registry.release(connection);
      this.noteRegistered(registered, address);

      // If the client has hung up, its first heartbeat tells the node that the program has not left.
      return connection.isOpen ? this.heartbeatInterval : Math.min(this.heartbeatInterval, 100);
    } finally {
      this.isRegistering = false;
    }
  }

  async awaitRegistered(reply) {
    const isKept = reply.body.headers["roost-heartbeats"] === "client";
    let registered;
    const handle = async ({ name, data }) => {
      this.isRegistering = name === "registered";
      if (name === "registered") registered = data;
      else await this.take(name, data);
      return registered ? !isKept : this.isClosed;
    };

    await this.read(reply, this.silence, handle).catch(error => {
      if (!registered) throw error;
    });
    if (registered) return registered;
    this.abandon(reply.connection);
    throw new EndOfStream("the node has ended its answer");
  }

  noteRegistered({ id, host, session, token, timeout_ms = this.ttl }, address) {
    // There are four signs of life per ttl.
    Object.assign(this, { session, token, isRegistered: true, heartbeatInterval: timeout_ms / 4, renewedAt: now() });
    if (!this.chosen) {
      // Another node may see another address, for example that of a proxy.
      Object.assign(this, { chosen: { id, host }, address });
      this.warnOfOtherAddress(host);
      this.addressCheck = new AddressCheck(this.name, host, Number(this.body.port));
    }
    this.accepted(id);
  }

  /** Sends a heartbeat, and returns the pause before the next request. */
  async renew() {
    const options = {
      headers: { "Roost-Session": this.token },
      stagger: Math.min(this.heartbeatInterval, ANSWER_MS),
      dueAt: this.renewedAt + 4 * this.heartbeatInterval,
      // The deregistration uses this connection as soon as it is free.
      onUnfinished: connection => (this.isClosed && this.token ? (this.unfinished = connection) : connection.close()),
    };

    let answer;
    try {
      answer = (await this.call("PUT", `/v1/sessions/${this.session}`, options)).body;
    } catch (error) {
      if (!error.status) throw error;
      // The session has expired, or the cluster does not know its token.
      this.isRegistered = false;
      return 0;
    }

    // A provider that a drain has removed must not return while the process runs.
    if (answer.ephemerals !== 0) this.isDrained = "draining" in answer;
    else if (!this.isDrained) return this.noteRemoval("somebody has deregistered it");
    this.renewedAt = now();
    this.accepted(this.id);
    return this.heartbeatInterval;
  }

  /** Returns the pause before the provider registers again. */
  noteRemoval(message) {
    log(`${this.id} is not registered any more, and registers again soon: ${message}`);
    this.ended = new RoostError("deregistered", message, 0, true);
    this.isRegistered = false;
    return Math.max(this.ttl / 3, RETURN_MS_MIN);
  }

  /** Sends a request in a session, and repeats it until a node responds or `timeout` has passed. */
  async ask(token, method, path, { headers, timeout = ANSWER_MS, ...others } = {}) {
    const options = { ...others, headers: { ...headers, "Roost-Session": token }, timeout: Math.max(timeout, HURRY_MS) };
    return (await call(this.registry, method, path, options)).body;
  }

  warnOfOtherAddress(host) {
    if (this.body.host || !this.address || host === this.address) return;
    const remedy = "If that is the address of a proxy or a gateway, set `host` to one at which consumers reach this process";
    log(`${this.name} is registered at ${host}, although its own address is ${this.address}. ${remedy}`);
  }

  accepted(id) {
    if (this.isPatient || this.ended) log(`${this.name} is registered now as ${id}`);
    Object.assign(this, { id, ended: undefined, isPatient: false });
    this.answered.settle();
  }

  async take(event, data) {
    if (event === "waiting") {
      // Consumers find this address already, by the registration of an earlier run.
      if (!this.id) log(data.message);
      this.accepted(data.id);
    } else if (event === "ended" && data.code === "replaced") {
      log(`${this.id} is not registered any more: ${data.message}`);
      this.ended = new RoostError(data.code, data.message);
      this.isClosed = true;
    } else if (event === "ended" && data.code === "deregistered") {
      await this.pause(this.noteRemoval(data.message));
      throw this.ended;
    } else if (event === "ended" || (event === "problem" && data.code !== "stopping")) {
      // This node cannot keep the registration. Another one may, or this one later.
      throw new RoostError(data.code, data.message, 0, true);
    }
  }

  /** Changes a running registration. What is not given stays. */
  async update({ weight, status, metadata }) {
    const before = this.body;
    this.body = { ...before, ...JSON.parse(JSON.stringify({ weight, status, metadata })) };
    if (!this.token) return this.sendAgain();
    try {
      // With the key, a delayed attempt cannot undo a later update.
      const options = { headers: { "Roost-Run-Id": this.holders.runId }, write: new Write() };
      await this.ask(this.token, "POST", `${this.service}/providers`, { body: { ...this.body, ...this.chosen }, ...options });
    } catch (error) {
      if (error instanceof RoostError && !error.isTemporary) {
        this.body = before;
        throw error;
      }
      this.sendAgain();
    }
  }

  async drain({ timeout = DRAIN_MS, grace = 1_000 } = {}) {
    if (!this.token || this.isClosed) return this.close();

    const began = now();
    const wait = () => new Promise(resolve => setTimeout(resolve, grace));
    if (!this.holders.leave()) {
      // The workers of a server usually stop together. Calls come to each of them until the consumers know.
      await this.close();
      await wait();
    } else if (await this.announce(timeout, grace)) {
      const unused = Math.max(began + Math.min(timeout, DRAIN_MS) - now(), 0);
      await wait();
      await this.end(ANSWER_MS + unused);
    } else {
      // Only the deregistration can still tell the consumers, so it does not wait for the grace period.
      await Promise.all([this.end(grace + HURRY_MS), wait()]);
    }
  }

  /**
   * Starts the drain, and returns the latest report on its consumers.
   *
   * A node that waits for consumers is as silent as one that hangs, and each wait costs the cluster work. The first request
   * therefore waits only briefly. The second one waits for the rest of the time, and silence is no reason to repeat it.
   */
  async requestDrain(timeout, grace) {
    const { token } = this;
    const ends = performance.now() + timeout;
    const path = `${this.service}/providers/${encodeURIComponent(this.id)}/drain`;
    const times = wait => ({ deadline_ms: timeout + grace + 1_000, wait_ms: Math.max(Math.round(wait), 1) });
    const post = options => this.ask(token, "POST", path, { ...options, write: new Write() });
    const report = await post({ body: times(Math.min(timeout, DRAIN_MS) / 10), timeout });

    const left = ends - performance.now();
    if (left <= 0 || !(report.lagging || report.unknown?.length || report.delay)) return report;

    // Reading the progress needs no write, but an old node or an ACL can rule it out.
    const body = times(left * 0.9);
    const query = new URLSearchParams({ instance: report.path, wait_ms: body.wait_ms });
    const options = { timeout: left, stagger: timeout };
    const repeat = error => (error.isTemporary ? report : post({ ...options, body }));
    try {
      return await this.ask(token, "GET", `/v1/drain?${query}`, options).catch(repeat);
    } catch (error) {
      if (error instanceof Unavailable) return report;
      throw error;
    }
  }

  /**
   * Tells the consumers that the provider stops. Resolves when they know, or after `timeout` ms. The result is false if no node
   * was able to handle the request.
   */
  async announce(timeout, grace) {
    try {
      const { lagging, unknown = [], unreachable = [], caveats = [] } = await this.requestDrain(timeout, grace);

      const warn = reason => log(`calls to ${this.id} may continue: ${reason}`);
      if (lagging || unknown.length) warn("not every consumer has confirmed the drain in time");
      for (const { consumer, message } of unreachable) warn(`cannot reach ${consumer}: ${message}`);
      for (const caveat of caveats) warn(caveat);
      return true;
    } catch (error) {
      log(`cannot tell the consumers of ${this.id} that it stops: ${error.message}`);
      const { status } = error.cause ?? error;
      return status > 0 && status < 500;
    }
  }

  close() {
    return this.end(PATIENCE_MS);
  }

  /** Deregisters, and waits at most `patience` ms for each answer. */
  async end(patience) {
    this.isClosed = true;
    if (this.isRegistering) {
      // The registry may be registering it just now. Only the answer tells how to deregister.
      this.wake?.();
      await isSettledWithin(this.running, patience);
    }
    // Until the session has ended, this can be all that keeps the process alive.
    await isSettledWithin(this.stop(), 500);
    if (present.get(this.place) === this) {
      present.delete(this.place);
      // The other workers go on with the registration.
      if (!this.holders.leave()) this.token = undefined;
    }

    const { unfinished } = this;
    this.unfinished = undefined;
    if (this.token) await this.deregister(patience, unfinished);
    unfinished?.close();
    this.registry.close();
  }

  /** Ends the registration, if a node answers. */
  async deregister(timeout = ANSWER_MS, firstRoute = undefined) {
    const { token } = this;
    this.token = undefined;
    await this.ask(token, "DELETE", `/v1/sessions/${this.session}`, { timeout, firstRoute }).catch(() => {});
  }

  [Symbol.asyncDispose]() {
    return this.close();
  }
}
