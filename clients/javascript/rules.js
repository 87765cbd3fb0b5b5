// Which providers to call: rules without clock or network. `clients/cases.json` specifies them for all languages.

import { WeightedSet } from "./weights.js";

// Providers with another status accept traffic.
const NOT_CALLED = ["starting", "draining", "out_of_service"];
const LEAVING = ["draining", "out_of_service"];
// If an instance is registered in several layouts, the first one counts. Others come last.
const LAYOUTS = ["roost", "dubbo", "curator", "spring", "dubbo_application", "motan", "kratos", "serverset"];
// Providers that fell silent within this time did so together.
const TOGETHER_MS = 60_000;
// How long they stay if nobody registers.
const GUARD_MS = 600_000;
// In strict mode they only stay after an outage, for this long. It is the default `ttl`, within which providers return.
const RECOVERY_MS = 15_000;
// So many failed calls in a row take a provider out of the choice.
export const FAILURES_MAX = 3;
const PROBE_MS = 5_000;

export const addressOf = ({ host, port }) => (host.includes(":") ? `[${host}]:${port}` : `${host}:${port}`);

/** Returns 0 for the most preferred targets. Failed calls outweigh a failed health check. */
const rankOf = ({ failures, isHealthy }) => (failures >= FAILURES_MAX ? 2 : 0) + (isHealthy ? 0 : 1);

/** An instance of a service. As text it is its address, `host:port`. */
export class Provider {
  constructor({ id, host, port, weight, status, metadata, group, incarnation = 0 }) {
    Object.assign(this, { id, host, port, weight, status, metadata, group, incarnation });
  }
  toString() {
    return addressOf(this);
  }
}

/** Orders the registrations of one address: the first one counts. */
function byPrecedence(one, other) {
  const rank = ({ layout }) => (LAYOUTS.includes(layout) ? LAYOUTS.indexOf(layout) : LAYOUTS.length);
  return rank(one) - rank(other) || (other.incarnation ?? 0) - (one.incarnation ?? 0);
}

/**
 * The instances of one service, as the registry and the calls describe them. Times are ms from any fixed moment.
 *
 * A change only updates the addresses that it affects, and a choice does not visit all providers.
 */
export class Instances {
  zxid = -1;
  members = new Map();
  /** Instances that left without announcing it, and when, oldest first. */
  departed = new Map();
  guardedSince = undefined;
  isStrict = false;
  /** Whether an outage keeps the list from being confirmed, and when the last one ended. */
  isInterrupted = false;
  resumedAt = -Infinity;

  /** The members, or the instances that the guard keeps, by address and path. */
  registrations = new Map();
  /** The addresses whose registrations have changed since their targets were updated. */
  changed = new Set();
  /** For each address that accepts traffic: its provider, its health, and the failed calls since the last success. */
  targets = new Map();
  byRank = Array.from({ length: 4 }, () => new WeightedSet());
  /** When to probe each failing address. The interval is fixed, so the order of insertion is also that of time. */
  probes = new Map();
  /** The result of `callable`, until the next change. */
  sorted = undefined;

  /** Takes a whole list. */
  replace(zxid, members, now) {
    for (const instance of this.members.values()) this.recordDeparture(instance, now);
    for (const { path } of members) this.departed.delete(path);
    this.members = new Map(members.map(it => [it.path, it]));
    this.zxid = zxid;

    this.updateGuard(now);
    this.reindex();
    this.updateTargets();
  }

  /** Takes changes. `silent` names the removed ones that did not deregister, if the registry says so. */
  change(zxid, upsert, remove, silent, now) {
    if (zxid <= this.zxid) return;
    this.zxid = zxid;

    const expired = new Set(silent ?? remove);
    for (const path of remove) {
      const removed = this.members.get(path);
      if (removed) {
        this.members.delete(path);
        this.unindex(removed);
        this.recordDeparture(removed, now);
      }
      if (!expired.has(path) && this.departed.has(path)) {
        this.unindex(this.departed.get(path).instance);
        this.departed.delete(path);
      }
    }

    for (const instance of upsert) {
      const previous = this.members.get(instance.path);
      // An instance that keeps its address also keeps its place, which decides between equal registrations.
      if (previous && addressOf(previous) !== addressOf(instance)) this.unindex(previous);
      this.departed.delete(instance.path);
      this.members.set(instance.path, instance);
      this.index(instance);
    }

    const { guardedSince } = this;
    this.updateGuard(now);
    if (this.guardedSince !== guardedSince) this.reindex();
    this.updateTargets();
  }

  recordDeparture(instance, now) {
    if (!LEAVING.includes(instance.status)) this.departed.set(instance.path, { left: now, instance });
  }

  /** Keeps instances that fell silent together, if nobody else is left: the cause is usually the network. */
  updateGuard(now) {
    if (this.members.size || this.guardedSince === undefined) {
      for (const [path, { left }] of this.departed) {
        if (left >= now - TOGETHER_MS) break;
        this.departed.delete(path);
      }
      this.guardedSince = this.members.size ? undefined : now;
    }
    if (!this.departed.size) this.guardedSince = undefined;
  }

  /** Notes that no node confirms the list, if there is one. */
  interrupt(now) {
    this.endGuard(now);
    this.isInterrupted = this.zxid >= 0;
  }

  /** Notes that a node confirms the list. */
  resume(now) {
    if (this.isInterrupted) this.resumedAt = now;
    this.isInterrupted = false;
  }

  /** Forgets providers that have been silent for too long. */
  endGuard(now) {
    // In strict mode, a timeout is an upper bound on how long an instance is called. After an outage, however, consumers hear
    // of the expiry before the providers have been able to register again.
    const mayKeep = !this.isStrict || this.isInterrupted || now - this.resumedAt < RECOVERY_MS;
    const isOver = this.guardedSince !== undefined && now - this.guardedSince >= GUARD_MS;
    if (!this.departed.size || (mayKeep && !isOver)) return;

    this.departed.clear();
    if (this.guardedSince === undefined) return;
    this.guardedSince = undefined;
    this.reindex();
    this.updateTargets();
  }

  index(instance) {
    const address = addressOf(instance);
    if (!this.registrations.has(address)) this.registrations.set(address, new Map());
    this.registrations.get(address).set(instance.path, instance);
    this.changed.add(address);
  }

  unindex(instance) {
    const address = addressOf(instance);
    const registrations = this.registrations.get(address);
    if (registrations?.delete(instance.path) && !registrations.size) this.registrations.delete(address);
    this.changed.add(address);
  }

  /** Rebuilds the index after a complete list, and when the guard starts or ends. */
  reindex() {
    for (const address of this.registrations.keys()) this.changed.add(address);
    this.registrations.clear();

    const kept = this.guardedSince === undefined ? [] : [...this.departed.values()].map(({ instance }) => instance);
    for (const instance of [...this.members.values(), ...kept]) this.index(instance);
  }

  updateTargets() {
    for (const address of this.changed) this.updateTarget(address);
    this.changed.clear();
    this.sorted = undefined;
  }

  updateTarget(address) {
    const previous = this.targets.get(address);
    if (previous) this.byRank[rankOf(previous)].delete(address);

    const [instance] = [...(this.registrations.get(address)?.values() ?? [])].sort(byPrecedence);
    const acceptsTraffic = instance?.weight > 0 && !NOT_CALLED.includes(instance.status);
    if (!acceptsTraffic) {
      this.targets.delete(address);
      this.probes.delete(address);
      return;
    }

    const target = { provider: new Provider(instance), isHealthy: instance.health !== "unhealthy", failures: 0 };
    // Failed calls do not count against another process at the same address.
    if (previous?.provider.incarnation === target.provider.incarnation) target.failures = previous.failures;
    else this.probes.delete(address);
    this.targets.set(address, target);
    this.byRank[rankOf(target)].add(address, instance.weight);
  }

  /** Returns the providers that accept traffic, without the unhealthy ones unless all are. */
  callable() {
    if (!this.sorted) {
      const targets = [...this.targets.values()];
      const healthy = targets.filter(({ isHealthy }) => isHealthy);
      const keyed = (healthy.length ? healthy : targets).map(({ provider }) => [`${provider.host}:${provider.port}`, provider]);
      this.sorted = keyed.sort(([a], [b]) => (a < b ? -1 : 1)).map(([, provider]) => provider);
    }

    // The application may modify its array.
    return [...this.sorted];
  }

  /**
   * Returns one provider by weight. Avoids the addresses that were tried, failing and unhealthy ones, if there are others.
   */
  choose(random, tried = []) {
    for (const excluded of [tried, []]) {
      for (const addresses of this.byRank) {
        const address = addresses.choose(random, excluded);
        if (address) return this.targets.get(address).provider;
      }
    }
    return undefined;
  }

  /** Notes how a call ended, and returns whether that starts the avoidance. One success is enough to be chosen again. */
  report(provider, isOk, now) {
    const address = `${provider}`;
    const target = this.targets.get(address);
    if (!target || target.provider.incarnation !== provider.incarnation) return false;

    const previousRank = rankOf(target);
    target.failures = isOk ? 0 : target.failures + 1;
    if (rankOf(target) === previousRank) return false;

    this.byRank[previousRank].delete(address);
    this.byRank[rankOf(target)].add(address, target.provider.weight);
    if (isOk) this.probes.delete(address);
    else this.probes.set(address, now + PROBE_MS);
    return !isOk;
  }

  /** Returns the failing providers to probe now. Each is due again some time later. */
  due(now) {
    const due = [];
    for (const [address, probeAt] of this.probes) {
      if (probeAt > now) break;
      this.probes.delete(address);
      this.probes.set(address, now + PROBE_MS);
      due.push(this.targets.get(address).provider);
    }
    return due;
  }
}
