// Actions on instances. Each target is `{id, host, port, path, weight, status, session}`, as the services view has it. `service` is their
// service, `{name, count, isLast}`: how many instances it has, and whether no other one would get traffic. Without it, the targets are
// a group: everything on a host, or everything with the same metadata.

import { reasonField, timeField } from './actions.js';
import { get, now, read, send, znodeUrl } from './api.js';
import { facts } from './nodes.js';
import { addressOf, fullName } from './parts.js';
import { may, patternsFor } from './rights.js';
import { instanceAt, text } from './text.js';

const words = text.actions;
const NAMED_MAX = 8;
const nameOf = (targets) => (targets.length === 1 ? addressOf(targets[0]) : words.targets(targets.length));
const pathsOf = (targets) => targets.map(({ path }) => path);

/** Names a group of instances, `{ip}` or `{selector}`. */
export const groupName = ({ ip, selector }) => ip ?? Object.entries(selector).map((pair) => pair.join('=')).join(' ');

/** Returns what an override affects, for its name: then the audit says it, and its search finds it. */
const placeOf = ({ pattern, instance, ...selection }) => (Object.keys(selection).length ? groupName(selection) : instanceAt(instance ? pattern.slice(0, -1) + instance : pattern)).replace(/[^\w.:-]+/g, '-').slice(0, 120);
const suffix = () => crypto.getRandomValues(new Uint32Array(1))[0].toString(36);

/** Does something for each item, one after the other. An error says how many are done. */
async function each(items, act) {
  const results = [];
  for (const item of items) {
    try {
      results.push(await act(item));
    } catch (error) {
      if (results.length) error.message = words.partly(results.length, items.length, error.message);
      throw error;
    }
  }
  return results;
}

/** Says what an action affects: some paths of `count` instances. Of a host, they are named. */
const affected = (paths, service, count = paths.length) =>
  service ? [`${words.affects(count, service.count)} ${words.remain(service.count - count)}`] : [words.changes(count), ...paths.slice(0, NAMED_MAX).map(instanceAt), ...(count > NAMED_MAX ? ['…'] : [])];

/** Returns the effect of an action after which these services have no instance with traffic. People confirm with the name of a service only
 * then: else they would learn to type without reading. */
export const effect = (lines, unserved) => ({ lines: unserved.length ? [...lines, words.unserved(unserved)] : lines, mustType: unserved[0] });

/** Returns the services that would keep no instance with traffic, of those that lose some. */
export const unservedOf = (harmed = []) => harmed.filter(({ left }) => !left).map(({ namespace, service }) => fullName(namespace, service));

/** Returns the service if it would lose its last instance with traffic. */
const darkened = (service) => (service?.isLast ? [service.name] : []);

export const policyUrl = (kind, name) => `/v1/policies/${kind}/${encodeURIComponent(name)}`;
/** The request that removes a policy to undo an action. */
export const undoPolicy = (path) => ({ method: 'DELETE', path, params: { reason: words.undo } });

/** Asks what an override would do. */
export const tryOverride = (policy) => send('POST', '/v1/policies/test', { kind: 'overrides', policy: { ...policy, set_by: '-' } });

/** Sets an override for each pattern, all with one reason and end. */
function override(patterns, service, { change, fields = {}, ...rest }) {
  const policy = (pattern, { reason, ...values }) => ({ reason: reason || '-', ...pattern, ...change(values) });
  return {
    ...rest,
    fields: { ...fields, reason: reasonField, ttl: timeField(words.lasts, 3_600) },
    async check(values) {
      // A pattern cannot escape `*`, so it would match the instances of other services too.
      if (service && patterns.some(({ pattern }) => pattern.includes('/*/'))) throw new Error(words.wildcardPath);
      // One test tells whether the fields are right. For single instances, the others would say the same.
      const tried = (service ? patterns.slice(0, 1) : patterns).map((pattern) => policy(pattern, values));
      const tests = await Promise.all(tried.map(tryOverride));
      const all = (name) => tests.flatMap((test) => test[name] ?? []);
      const changes = all('changes');
      if (!changes.length && tried.length === patterns.length) return { lines: [words.noEffect] };
      if (!service) return effect(affected(pathsOf(changes), undefined, all('instances').reduce((sum, one) => sum + one, 0)), all('unserved'));
      const takesTraffic = tried[0].status === 'out_of_service' || tried[0].weight === 0;
      return takesTraffic ? effect(affected(patterns, service), darkened(service)) : effect([words.affects(patterns.length, service.count)], []);
    },
    async run(values) {
      const urls = await each(patterns, async (pattern) => {
        const url = policyUrl('overrides', `console-${placeOf(pattern)}-${suffix()}`);
        await send('PUT', url, { ...policy(pattern, values), ttl_s: Number(values.ttl) });
        return url;
      });
      return { done: rest.done(values), undo: { requests: urls.map(undoPolicy) } };
    },
  };
}

const outOf = (patterns, service, name) =>
  override(patterns, service, {
    title: words.out.title(name),
    about: words.out.about,
    send: words.out.send,
    change: () => ({ status: 'out_of_service' }),
    done: () => words.out.done(name),
  });

const weightOf = (patterns, service, name, before) =>
  override(patterns, service, {
    title: words.weight.title(name),
    about: words.weight.about,
    send: words.weight.send,
    fields: { weight: { label: words.weight.value, kind: 'number', value: String(before), required: true } },
    change: ({ weight }) => ({ weight: Number(weight) }),
    done: ({ weight }) => words.weight.done(name, weight),
  });

/** Selects exactly the instance at a path. An id that contains `*` cannot be part of a pattern. */
function patternOf(path) {
  const start = path.lastIndexOf('/') + 1;
  const instance = path.slice(start);
  return instance.includes('*') ? { pattern: `${path.slice(0, start)}*`, instance } : { pattern: path };
}

const patternsOf = (targets) => pathsOf(targets).map(patternOf);
/** Selects a group wherever the user may steer. */
const patternsOfGroup = (group, me) => patternsFor(me, 'steer').map((pattern) => ({ pattern, ...group }));

/**
 * Adds a warning to the preview of an action on a group if the user's grants can hide some of the group's instances.
 * @template {{ check: (values: object) => Promise<{ lines: string[] }> }} Action
 * @param {Action} action
 * @param {object} me
 * @returns {Action}
 */
function withScopeWarning(action, me) {
  if (may(me, 'read', 'service/*:*')) return action;

  return {
    ...action,
    async check(values) {
      const preview = await action.check(values);
      return { ...preview, lines: [...preview.lines, words.incomplete] };
    },
  };
}

export const takeOut = (targets, service) => outOf(patternsOf(targets), service, nameOf(targets));
export const takeOutGroup = (group, me) => withScopeWarning(outOf(patternsOfGroup(group, me), undefined, groupName(group)), me);
export const setWeight = (targets, service) => weightOf(patternsOf(targets), service, nameOf(targets), targets[0].weight);
export const setWeightOfGroup = (group, me) => withScopeWarning(weightOf(patternsOfGroup(group, me), undefined, groupName(group), 100), me);

/** Ends an override before its time. `name` is its name. */
export const endOverride = (name) => ({
  ...endPolicy({ kind: 'overrides', name }, { ...words.endOverride, title: words.endOverride.title(name), done: words.endOverride.done(name) }),
  async check() {
    const { policy } = await get(policyUrl('overrides', name));
    const { instances } = await tryOverride(againAs(policy));
    return { lines: [words.endOverride.affects(instances)] };
  },
});

/** Removes a policy. What it says is read when that happens, for the undo. */
export const endPolicy = ({ kind, name }, { title, about, send: label, done }) => ({
  title,
  about,
  send: label,
  fields: { reason: reasonField },
  async run({ reason }) {
    const path = policyUrl(kind, name);
    const { policy } = await get(path);
    await send('DELETE', path, undefined, { params: { reason } });
    return { done, undo: { requests: [{ method: 'PUT', path, json: againAs(policy) }] } };
  },
});

/** Returns a policy as a request sets it again: for the rest of its time. */
export function againAs({ set_at_ms, expires_at_ms, ...fields }) {
  const left = expires_at_ms ? Math.max(Math.round((expires_at_ms - now()) / 1_000), 1) : undefined;
  return { ...fields, ttl_s: left };
}

export const drainUrl = '/v1/drains';

/** Drains what is selected: `{instances}` or a group. */
function drainOf(selection, service, name) {
  const ask = ({ reason, deadline }, dry_run) =>
    send('POST', drainUrl, { ...selection, deadline_ms: Number(deadline) * 1_000, reason: reason || undefined, dry_run });
  return {
    title: words.drain.title(name),
    about: words.drain.about,
    send: words.drain.send,
    fields: { reason: reasonField, deadline: timeField(words.deadline, 600) },
    async check(values) {
      const { instances, refused, unserved } = await ask(values, true);
      const lines = instances.length ? affected(instances, service) : [words.noEffect];
      return effect(refused.length ? [...lines, words.refused(refused.length, refused[0].message)] : lines, unserved);
    },
    async run(values) {
      const { instances, refused } = await ask(values, false);
      if (!instances.length && refused.length) throw new Error(refused[0].message);
      const done = refused.length ? words.partly(instances.length, instances.length + refused.length, refused[0].message) : words.drain.done(name);
      const requests = instances.map((instance) => ({ method: 'DELETE', path: drainUrl, params: { instance, reason: words.undo } }));
      return { done, undo: { requests } };
    },
  };
}

export const drain = (targets, service) => drainOf({ instances: pathsOf(targets) }, service, nameOf(targets));
export const drainGroup = (group, me) => withScopeWarning(drainOf(group, undefined, groupName(group)), me);

export const endDrain = (targets) => ({
  title: words.endDrain.title(nameOf(targets)),
  about: words.endDrain.about,
  send: words.endDrain.send,
  fields: { reason: reasonField },
  async run({ reason }) {
    await each(pathsOf(targets), (instance) => send('DELETE', drainUrl, undefined, { params: { instance, reason } }));
    return { done: words.endDrain.done(nameOf(targets)) };
  },
});

/** Removes what is selected, with a request for each selection: `{instance}` or a group. */
function deregisterOf(selections, service, name, unservedBy) {
  const ask = (selection, { reason, block }, dry_run) =>
    send('POST', '/v1/deregister', { ...selection, reason: reason || undefined, block_ms: Number(block) * 1_000 || undefined, dry_run });
  return {
    title: words.deregister.title(name),
    about: words.deregister.about,
    send: words.deregister.send,
    isHard: true,
    fields: { reason: reasonField, block: timeField(words.block, 0, { isOptional: true }) },
    async check(values) {
      const answers = await each(selections, (selection) => ask(selection, values, true));
      const removed = answers.flatMap((answer) => answer.removed);
      return effect(affected(removed, service), unservedBy(removed, answers));
    },
    async run(values) {
      const answers = await each(selections, (selection) => ask(selection, values, false));
      // Programs that have ended meanwhile must be able to register again.
      const unblock = answers.flatMap((answer) => answer.tombstones).map((znode) => ({ method: 'DELETE', path: znodeUrl('znodes', znode) }));
      const restore = answers.filter(({ removed }) => removed.length).map(({ zxid }) => ({ method: 'POST', path: '/v1/undo', json: { deletion: zxid } }));
      return { done: words.deregister.done(name), undo: { requests: [...restore, ...unblock] } };
    },
  };
}

export function deregister(targets, service) {
  const selections = pathsOf(targets).map((instance) => ({ instance }));
  return deregisterOf(selections, service, nameOf(targets), (removed) => (removed.length >= service.count ? [service.name] : darkened(service)));
}

export const deregisterGroup = (group, me) =>
  withScopeWarning(deregisterOf([group], undefined, groupName(group), (removed, [{ harmed }]) => unservedOf(harmed)), me);

export const confirmDead = (targets) => ({
  title: words.confirm.title(nameOf(targets)),
  about: words.confirm.about,
  send: words.confirm.send,
  isHard: true,
  fields: { reason: reasonField },
  async check() {
    const [{ nodes }, { suspects }] = await Promise.all([facts(), read('/v1/protection')]).catch(() => [{ nodes: [] }, { suspects: [] }]);
    const places = new Map(suspects.map(({ session, node }) => [session, node]));
    // Where a program was connected can be unknown.
    const isLost = ({ node, problem }) => problem && targets.some(({ session }) => (places.get(session) ?? node) === node);
    const lost = nodes.filter(isLost).map(({ node }) => node);
    return { lines: lost.length ? [words.confirm.tied(lost)] : [] };
  },
  async run({ reason }) {
    const sessions = [...new Set(targets.map(({ session }) => session))];
    const answers = await each(sessions, (session) => send('POST', '/v1/protection/confirm', { session, reason }));
    return { done: words.confirm.done(answers.filter(({ ended }) => ended.length).length, sessions.length) };
  },
});
