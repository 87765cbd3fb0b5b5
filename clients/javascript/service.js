// Services that this program calls.

import net from "node:net";
import { setImmediate } from "node:timers/promises";
import { isDeepStrictEqual } from "node:util";

import { call } from "./calls.js";
import { RoostError } from "./errors.js";
import { FAILURES_MAX, Instances } from "./rules.js";
import { environmentSettings } from "./settings.js";
import { ANSWER_MS, GATHER_MS, isSettledWithin, log, promise, sleep } from "./stream.js";
import { Subscription } from "./subscription.js";

// The registry takes 200, of which each may have several lists.
const SERVICES_PER_STREAM = 100;
const ATTEMPTS = 3;
const CALL_MS = 10_000;
const PROBE_MS = 1_000;
// The pause after a node that was stale from the start. The other nodes may be no better.
const STALE_PAUSE_MS = 1_000;
// A list that has had no connection for this long has been through an outage. Moving to another node takes less.
const RECONNECT_MS = 3_000;
// How often a loop over the changes checks whether expired providers are still to be kept.
const GUARD_CHECK_MS = 1_000;
// A service logs at most one avoided provider in this time.
const AVOIDANCE_LOG_MS = 60_000;
const WATCH_PATH = "/v1/watch";

const now = () => Math.round(performance.now());

/** A service whose providers are followed in the background from its first use. */
export class Service {
  instances = new Instances();
  answered = promise();
  stale = true;
  /** The promises of the loops that wait for a change. */
  waiting = new Set();
  /** How many open clients have used the service. */
  clients = 0;
  quietUntil = 0;

  constructor(name, namespace = "", group = undefined, allowsStale = true, settings = undefined) {
    Object.assign(this, { name, namespace, group, allowsStale, settings });
  }

  take(event, { to, upsert, remove, silent, strict, unparsable = [] }, isConfirmed) {
    const own = upsert.filter(it => this.offers(it));
    const others = [...upsert.filter(it => !this.offers(it)), ...unparsable].map(({ path }) => path);
    this.noteConnection();
    if (event === "snapshot") this.instances.replace(to, own, now());
    else this.instances.change(to, own, [...remove, ...others], silent, now());
    this.instances.isStrict = Boolean(strict);
    this.instances.endGuard(now());
    this.ended = undefined;
    this.isKnown = true;
    this.setConfirmed(isConfirmed);
    this.answered.settle();
    for (const changed of this.waiting) changed.settle();
  }

  noteDisconnect() {
    this.stale = true;
    this.disconnectedAt ??= now();
  }

  noteConnection() {
    if (this.disconnectedAt !== undefined && now() - this.disconnectedAt >= RECONNECT_MS) this.noteOutage();
    this.disconnectedAt = undefined;
  }

  noteOutage() {
    // An interrupted list may keep expired instances for a while, which makes it a stale one.
    if (this.allowsStale) this.instances.interrupt(now());
  }

  setConfirmed(isConfirmed) {
    this.noteConnection();
    if (isConfirmed) this.instances.resume(now());
    else this.noteOutage();
    this.stale = !isConfirmed;
  }

  /** Returns whether a registration is one of this service and group. The lists of an interface of Dubbo have all instances
   * of its applications. */
  offers({ path, layout, group }) {
    const [, place = ""] = path.split(/\/services\/(.*)/s);
    const isOther = place.includes("/") && place.split("/")[0] !== this.name && layout !== "dubbo_application";
    return !isOther && (this.group === undefined || group === this.group);
  }

  refuse(error) {
    this.ended = error;
    this.answered.settle();
  }

  async wait(timeout) {
    if (this.ended) {
      this.ended = undefined;
      this.answered = promise();
    }
    if (!this.feed || this.feed.isClosed) follow(this);
    const { feed } = this;
    if (!this.isKnown && !(await isSettledWithin(this.answered, timeout))) throw feed.noAnswer();
    if (this.ended) throw this.ended;
    this.instances.endGuard(now());
  }

  async providers(timeout = 10_000) {
    await this.wait(timeout);
    return this.instances.callable();
  }

  /** Yields the providers now, and again whenever they have changed. A slow loop skips to the latest list. */
  async *changes() {
    await this.wait(CALL_MS);

    // Closing the service replaces its instances.
    const { instances } = this;
    for (let last; this.instances === instances; ) {
      instances.endGuard(now());
      const providers = instances.callable();
      if (!isDeepStrictEqual(providers, last)) {
        last = providers;
        yield [...providers];
        continue;
      }

      const changed = promise();
      this.waiting.add(changed);
      await isSettledWithin(changed, GUARD_CHECK_MS);
      this.waiting.delete(changed);
      // The changes that have arrived together need only one new list.
      await setImmediate();
    }
  }

  pick(timeout = 10_000) {
    return this.choose(timeout, []);
  }

  async choose(timeout, tried) {
    await this.wait(timeout);
    for (const provider of this.instances.due(now())) this.probe(provider);
    const found = this.instances.choose(Math.floor(Math.random() * Number.MAX_SAFE_INTEGER), tried);
    if (!found) throw new RoostError("no_provider", `no provider of ${this.name} accepts traffic`);
    return found;
  }

  probe(provider) {
    const socket = net.connect({ host: provider.host, port: provider.port, timeout: PROBE_MS }).unref();
    socket.on("connect", () => this.succeeded(provider));
    for (const event of ["connect", "timeout", "error"]) socket.on(event, () => socket.destroy());
  }

  failed(provider) {
    if (!this.instances.report(provider, false, now()) || now() < this.quietUntil) return;
    this.quietUntil = now() + AVOIDANCE_LOG_MS;
    log(`avoiding ${provider} of ${this.name} after ${FAILURES_MAX} failed calls in a row`);
  }

  succeeded(provider) {
    this.instances.report(provider, true, now());
  }

  async request(call, { attempts = ATTEMPTS, timeout = CALL_MS } = {}) {
    for (const tried = []; ; ) {
      const provider = await this.choose(CALL_MS, tried);
      const late = new AbortController();
      const timer = setTimeout(() => late.abort(new RoostError("timeout", `${provider} does not answer`, 0, true)), timeout);
      const aborted = new Promise((_, reject) => late.signal.addEventListener("abort", () => reject(late.signal.reason)));
      try {
        const answer = await Promise.race([call(provider, late.signal), aborted]);
        this.succeeded(provider);
        return answer;
      } catch (error) {
        this.failed(provider);
        if (tried.push(`${provider}`) >= attempts) throw error;
      } finally {
        clearTimeout(timer);
      }
    }
  }

  close() {
    this.feed?.leave(this);
    Object.assign(this, { feed: undefined, since: undefined, isKnown: false, stale: true });
    [this.instances, this.answered] = [new Instances(), promise()];
    for (const changed of this.waiting) changed.settle();
  }
}

const services = new Map();

/** Returns the same service for the same arguments. Without settings, it reads the environment when it is used. */
export function sharedService(name, { namespace, group, allowStale = true }, settings = undefined) {
  const key = JSON.stringify([name, namespace, group, allowStale, settings]);
  if (!services.has(key)) services.set(key, new Service(name, namespace, group, allowStale, settings));
  return services.get(key);
}

const watched = ({ name, namespace, since }) => ({ name, namespace, since });

/** The lists of some services over one connection. */
class Feed extends Subscription {
  services = [];
  asked = [];
  // Whether the node of the current connection is stale, and whether it has sent all lists.
  isStale = false;
  hasPosition = false;

  constructor(place, allowsStale = true, settings = undefined) {
    super(WATCH_PATH, settings);
    this.allowsStale = allowsStale;
    this.place = place;
  }

  join(service) {
    service.feed = this;
    this.services.push(service);
    if (this.running) this.sendAgain();
    this.launch();
  }

  leave(service) {
    this.services = this.services.filter(it => it !== service);
    if (this.services.length) return;
    feeds.delete(this);
    this.stop();
  }

  withoutList() {
    return this.services.filter(it => !it.isKnown);
  }

  async serve() {
    await sleep(GATHER_MS);
    await super.serve();
  }

  isAwaited() {
    return this.withoutList().length > 0;
  }

  acceptsStale() {
    return this.allowsStale && this.withoutList().length > 0;
  }

  request() {
    // A service that has a list keeps it, because it may be newer than this node's.
    this.asked = this.isFallback ? this.withoutList() : [...this.services];
    this.isStale = this.isFallback;
    this.hasPosition = false;

    // A first list must have what was registered before.
    if (this.isFallback) this.path = `${WATCH_PATH}?consistency=stale`;
    else this.path = this.allowsStale && !this.withoutList().length ? WATCH_PATH : `${WATCH_PATH}?consistency=linearizable`;
    return { method: "POST", url: this.path, body: { services: this.asked.map(watched) } };
  }

  /** Sends a request beside the stream. */
  probe(method, url, options) {
    return call(this.registry, method, url, { ...options, timeout: ANSWER_MS, isBackground: true });
  }

  async take(event, data) {
    if (event === "error") throw new RoostError(data.code, `${data.service} may not be followed any more`, 0, true);
    if (event === "current") this.isStale = this.isFallback;
    if (event === "stale") {
      this.isStale = true;
      for (const service of this.services) service.setConfirmed(false);
      // A node that is stale from the start still has its lists to deliver.
      if (this.hasPosition) throw new RoostError("stale", "the node has lost its quorum", 0, true);
    }
    if (!["snapshot", "delta"].includes(event)) return;
    const isMeant = ({ name, namespace }) => name === data.service && namespace === data.namespace;
    for (const service of this.asked.filter(isMeant)) {
      if (event === "snapshot") await this.checkOrder(service, data.to);
      service.take(event, data, this.confirms(service));
    }
  }

  confirms(service) {
    // A service that was closed stays in the request until the next connection.
    return !this.isStale && service.feed === this;
  }

  /**
   * Throws if a list at `zxid` is older than the current one. The exception is a cluster that was created anew, which a quorum
   * confirms by reporting a zxid below that of the current list.
   */
  async checkOrder(service, zxid) {
    const known = service.instances.zxid;
    if (zxid >= known) return;
    if (this.isStale || (await this.probe("GET", "/v1/version?consistency=linearizable")).body.zxid >= known) {
      throw new RoostError("stale", `the node's list of ${service.name} is older than the current one`, 0, true);
    }
  }

  reached(position) {
    this.hasPosition = true;
    for (const service of this.asked) {
      service.since = position;
      service.setConfirmed(this.confirms(service));
    }
    if (this.isStale) throw new RoostError("stale", "the node has no quorum", 0, true, STALE_PAUSE_MS);
    this.noteCurrent();
  }

  subjects() {
    return this.services.filter(({ isKnown }) => isKnown).map(({ name }) => name);
  }

  lost() {
    for (const service of this.services) service.noteDisconnect();
  }

  forgetPosition() {
    for (const service of this.services) service.since = undefined;
  }

  /**
   * Leaves out the services that are refused, so that the others are followed. A list that was known stays, and is asked for
   * again.
   */
  async refused(error) {
    const before = this.services;
    this.forgetPosition();

    // Most likely a new one is refused. Each costs a request.
    const added = this.withoutList();
    for (const service of added.length ? added : [...this.services]) {
      const isAlone = this.services.length === 1;
      const refusal = isAlone ? error : await this.refusalOf(service);
      if (!refusal || (isAlone && service.isKnown)) continue;
      this.leave(service);
      service.feed = undefined;
      if (!service.isKnown) {
        service.refuse(refusal);
        continue;
      }
      log(`the list of ${service.name} is not kept up to date: ${refusal.message}`);
      const own = new Feed(undefined, this.allowsStale, this.registry.settings);
      feeds.add(own);
      own.join(service);
    }
    return this.services !== before;
  }

  async refusalOf(service) {
    try {
      const body = { services: [watched(service)] };
      (await this.probe("POST", this.path, { body, headers: this.headers, isStream: true })).connection.close();
    } catch (error) {
      return error instanceof RoostError && !error.isTemporary ? error : undefined;
    }
  }
}

const feeds = new Set();

/** Follows a service over a connection that others use too. */
function follow(service) {
  const settings = service.settings ?? environmentSettings();
  const place = JSON.stringify([settings, service.allowsStale]);
  let feed = [...feeds].find(it => it.place === place && it.services.length < SERVICES_PER_STREAM && !it.isClosed);
  if (!feed) feeds.add((feed = new Feed(place, service.allowsStale, settings)));
  feed.join(service);
}
