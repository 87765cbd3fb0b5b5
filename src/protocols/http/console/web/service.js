// One service: its instances of all protocols, who follows it, and what has happened to it.

import { conditionalReader, get, read, znodeUrl } from './api.js';
import { button } from './actions.js';
import { pathLink } from './config-names.js';
import { html, nothing } from './lib/lit-html.js';
import { atMostEvery } from './load.js';
import { addressOf, ago, badge, filterField, fullName, href, instanceHref, isCalled, metadata, moment, PAGE, pager, redraw, show, serviceHref, shortName, standing, Steady, table, tabs, timeOf } from './parts.js';
import { stateBar, versionsOf } from './shares.js';
import { bars, SPAN, spanNote, within } from './span.js';
import { displayName } from './stored-keys.js';
import { decoded, plainName, text } from './text.js';
import { latest, timeline } from './timeline.js';
import { confirmDead, deregister, drain, endDrain, endOverride, setWeight, takeOut } from './traffic.js';

const words = text.service;
const steady = new Steady();
// More of it would take a browser seconds to show.
const JSON_MAX = 262_144;
// The paths of the selected instances, and the service that they belong to.
let [selected, selectedOf] = [new Set(), undefined];

const ORDER = ['bad', 'warn', 'moving', 'off', 'good'];
const ENDS = { expired: 'bad', died: 'bad', removed: 'off', left: 'off' };
const byAddress = new Intl.Collator('en', { numeric: true });

/** Returns the mark and the word for an instance, or for one that is gone. */
export const stateOf = (one) => (one.what ? [ENDS[one.what], text.states[one.what]] : standing(one));

/** Sorts instances: first by problems, then by address, with numbers in their numeric order. */
const sorted = (providers) =>
  providers
    .map((one) => ({ one, rank: ORDER.indexOf(stateOf(one)[0]), address: `${one.host}:${one.port}` }))
    .sort((a, b) => a.rank - b.rank || byAddress.compare(a.address, b.address))
    .map(({ one }) => one);

/** Returns the number of instances by state. The lost ones count, too: else a service that has lost some looks whole. */
function counts(providers, lost) {
  const counted = (is) => providers.filter(is).length;
  const isWell = ({ health }) => !['suspect', 'unhealthy'].includes(health);
  return {
    all: providers.length + lost,
    called: counted(isCalled),
    up: counted((one) => isWell(one) && isCalled(one)),
    suspect: counted((one) => one.health === 'suspect'),
    unhealthy: counted((one) => one.health === 'unhealthy'),
    moving: counted((one) => isWell(one) && !['up', 'out_of_service'].includes(one.status)),
    draining: counted((one) => one.status === 'draining'),
    out: counted((one) => isWell(one) && !isCalled(one) && ['up', 'out_of_service'].includes(one.status)),
    lost,
  };
}

/** The versions with their shares of the traffic, as bars. */
function versionsView(providers) {
  const versions = {};
  for (const one of providers) {
    const name = one.metadata.version || one.release;
    if (!name) continue;
    versions[name] ??= { instances: 0, weight: 0 };
    versions[name].instances += 1;
    if (isCalled(one)) versions[name].weight += one.weight;
  }
  const all = versionsOf(versions);
  if (!all.length) return nothing;
  return html`<dl class="shares" aria-label=${text.shares.versions}>
    ${all.map(
      ({ name, instances, percent }) => html`
        <dt>${name} <small class="quiet">${text.shares.size(instances)}</small></dt>
        <dd><svg viewBox="0 0 100 8" preserveAspectRatio="none" aria-hidden="true"><rect width=${percent} height="8"></rect></svg> ${text.shares.traffic(percent)}</dd>`,
    )}
  </dl>`;
}

const isFailoverOnly = ({ providers }) => providers.some(isCalled) && providers.filter(isCalled).every(({ site }) => site);

const told = ({ revision, subscribers }) => subscribers.filter((one) => one.has_seen ?? one.upto >= revision).length;

function matches(one, wanted) {
  const pairs = Object.entries(one.metadata).map((pair) => pair.join('='));
  const all = [one.id, `${one.host}:${one.port}`, one.status ?? one.what, one.health, one.session, one.layout, ...pairs].join(' ').toLowerCase();
  return wanted.toLowerCase().split(/\s+/).every((word) => all.includes(word));
}

function select(path, isSelected) {
  if (isSelected) selected.add(path);
  else selected.delete(path);
  redraw();
}

// What an instance has that says nothing about itself.
export const USUAL = { weight: 100, status: 'up' };

/** The value that an instance has now, and what it said itself, if somebody has changed it. */
const declared = (one, field, shown) => {
  const said = one.declared?.[`/${field}`];
  const own = said ?? USUAL[field];
  return html`${shown}${said === undefined ? '' : html` <small class="quiet">${words.was(text.states[own] ?? own)}</small>`}`;
};

/** Says how long removal protection will keep an instance. */
const silence = (suspect) => (suspect ? html`<br><small class="quiet">${words.silent(suspect.since_ms, suspect.left_ms)}</small>` : '');

/** Who did something, and why, in one line. */
const author = ({ set_by, reason }) => html`${set_by ? plainName(set_by) : text.audit.registry}${reason ? html` · <q>${reason}</q>` : ''}`;

/** Says who has changed values of an instance, why, and until when. Each change can be ended here. */
export const reasonsOf = (one, reasons, me) =>
  reasons.map((reason) => {
    const end = () => (reason.policy ? endOverride(reason.policy) : endDrain([one]));
    return html`<div class="reason">
      ${author(reason)}${reason.ends_at_ms ? html` · ${words.ends(ago(reason.ends_at_ms))}` : ''} ·
      ${button(text.actions[reason.policy ? 'endOverride' : 'endDrain'].button, end, { me, right: 'steer', at: one.path, isPlain: true })}
    </div>`;
  });

/** Says how an instance ended. One that is dead but still registered has no time, and its reason says it all. */
export const ending = (one) => html`<div class="reason">
  ${one.at_ms ? html`${words.ended[one.what]} ${moment(one.at_ms)}${one.set_by ? html` · ${author(one)}` : one.reason ? `: ${one.reason}` : ''}` : one.reason}
</div>`;

/** Names the checks that are not passing, with their output. */
const checkProblems = ({ checks = [] }) =>
  checks
    .filter(({ status }) => status !== 'passing')
    .map(({ name, status, pending, output }) => {
      const result = pending ? text.instance.pending : output || text.instance.results[status];
      return html`<div class="reason">${shortName(name)}: ${shortName(result)}</div>`;
    });

/** Returns the buttons for the actions that apply to `targets`, which are instances of `service`. */
export function instanceActions(targets, service, me) {
  const at = targets.map(({ path }) => path);
  const paths = new Set(at);
  const others = service.providers.filter(({ path }) => !paths.has(path));
  const isLast = targets.some(isCalled) && !others.some(isCalled);
  const of = { name: fullName(service.namespace, service.name), count: targets.length + others.length, isLast };

  const areAlive = targets.every((one) => !one.what);
  const areLocal = targets.every((one) => !one.site);
  const areDraining = targets.every((one) => one.status === 'draining');
  const areTakenOut = targets.every((one) => one.status === 'out_of_service' && one.declared?.['/status'] !== undefined);
  const actions = [
    ['out', takeOut, 'steer', areAlive && !areTakenOut],
    ['weight', setWeight, 'steer', areAlive],
    ['drain', drain, 'steer', areAlive && areLocal && !areDraining],
    ['endDrain', endDrain, 'steer', areLocal && areDraining],
    ['deregister', deregister, 'register', areLocal],
    ['confirm', confirmDead, 'operate', areLocal && targets.every((one) => one.health === 'suspect')],
  ];
  return actions.map(([name, action, right, applies]) =>
    applies ? button(text.actions[name].button, () => action(targets, of), { me, right, at }) : nothing,
  );
}

function instancesView(data, params, me) {
  const service = data.service.value;
  const [times, suspects] = [data.times?.value ?? new Map(), data.suspects?.value ?? new Map()];
  const reasons = data.reasons?.value ?? new Map();
  const { q = '', skip = 0 } = params;
  const { providers } = service;
  const all = sorted([...providers, ...gone(data)]);
  if (!all.length) return html`<p class="quiet">${words.noInstances}</p>`;
  const found = q.trim() ? all.filter((one) => matches(one, q.trim())) : all;
  const targets = providers.filter((one) => selected.has(one.path));
  const rows = steady.order(found.slice(Number(skip), Number(skip) + PAGE), (one) => one.path);
  const selectable = found.filter((one) => !one.what);
  const isWhole = selectable.length > 0 && selectable.every((one) => selected.has(one.path));
  const selectAll = (event) => {
    selected = new Set(event.target.checked ? selectable.map((one) => one.path) : []);
    redraw();
  };
  const box = html`<input type="checkbox" aria-label=${words.selectAll} .checked=${isWhole} @change=${selectAll}>`;
  const state = ({ row, isGone }) => {
    if (row.what) return badge(...stateOf(row));
    return isGone ? badge('off', text.states.gone) : declared(row, 'status', badge(...standing(row)));
  };
  const address = ({ row }) => {
    const [shown, id] = [addressOf(row), displayName(row.path)];
    const link = html`<a href=${instanceHref(service.name, service.namespace, row.path)}><code>${shortName(shown)}</code></a>`;
    return html`
      ${row.what ? html`<s>${link}</s>` : link}${id === shown || id.length > 40 ? '' : html` <small class="quiet">${id}</small>`}${silence(suspects.get(row.session))}
      ${row.what ? ending(row) : [checkProblems(row), reasonsOf(row, reasons.get(row.path) ?? [], me)]}`;
  };
  const since = ({ row }) => (times.has(row.path) ? moment(times.get(row.path)) : '');
  const session = ({ row }) => {
    if (row.site) return badge('moving', text.sites.from(row.site));
    if (!row.session) return words.permanent;
    return row.what ? html`<code class="quiet">…${row.session.slice(-6)}</code>` : html`<a href=${href('session', { id: row.session })}><code>…${row.session.slice(-6)}</code></a>`;
  };
  const columns = [
    [box, ({ row, isGone }) => (row.what ? '' : html`<input type="checkbox" aria-label=${words.select(displayName(row.path))} ?disabled=${isGone} .checked=${selected.has(row.path)} @change=${(event) => select(row.path, event.target.checked)}>`), 'box'],
    [words.state, state, 'state'],
    [words.address, address, 'name'],
    [words.weight, ({ row }) => (row.what ? '' : declared(row, 'weight', row.weight)), 'number'],
    [words.metadata, ({ row }) => metadata(row.group ? { group: row.group, ...row.metadata } : row.metadata), 'long'],
    [words.since, since],
    [words.session, session, 'short'],
  ];
  return html`
    <div class="tools">
      ${filterField(words.filter, params)}
      <div class="actions ${targets.length ? 'afloat' : ''}">
        <span class="quiet" aria-live="polite">${targets.length ? words.selected(targets.length) : words.selectFirst}</span>
        ${targets.length ? instanceActions(targets, service, me) : nothing}
      </div>
    </div>
    ${found.length
      ? table(columns, rows, { key: ({ row }) => row.path, rowClass: ({ row, isGone }) => (row.what ? 'ended' : isGone && 'gone'), label: words.tabs.instances })
      : html`<p class="quiet">${words.noneFiltered}</p>`}
    ${pager(Number(skip), found.length)}
    ${conflicts(service)} ${unparsable(service)}`;
}

const conflicts = ({ conflicts }) =>
  !conflicts.length
    ? nothing
    : html`<h2>${badge('warn', words.conflicts)}</h2>
        <ul>${conflicts.map((one) => html`<li>${words.conflict(`${one.host}:${one.port}`)} ${pathLink(one.path)} → ${pathLink(one.winner)}</li>`)}</ul>`;

const unparsable = ({ unparsable }) =>
  !unparsable.length
    ? nothing
    : html`<h2>${badge('warn', words.unparsable)}</h2>
        <ul>${unparsable.map((one) => html`<li>${pathLink(one.path)}: ${one.reason}</li>`)}</ul>`;

const subscribersView = (data, service) => {
  const { revision, subscribers, unknown } = data;
  const state = (one) => {
    if (one.has_seen ?? one.upto >= revision) return badge('good', words.yes);
    const { list_at_ms: at, still_has: ids } = one;
    return html`${badge('warn', words.no)} ${at ? words.oldSince(timeOf(at)) : ''} ${ids.length ? html`<small>${words.stillHas(ids.map((id) => displayName(`${one.list}/${id}`)))}</small>` : ''}`;
  };
  const program = (name) => {
    const at = name.indexOf('/');
    return html`<a href=${at > 0 ? serviceHref(name.slice(at + 1), name.slice(0, at)) : serviceHref(name)}>${name}</a> `;
  };
  const columns = [
    [words.runs, (one) => (one.runs?.length ? html`${one.session ? '' : words.probably} ${one.runs.map(program)}` : html`<span class="quiet">${text.nodes.unknown}</span>`), 'name'],
    [words.client, (one) => (one.session ? html`<a href=${href('session', { id: one.session })}><code>${one.session}</code></a>` : html`<code>${one.address ?? words.stream}</code>`)],
    [words.upto, state],
    [text.nodes.node, (one) => one.node, 'number'],
    [words.list, (one) => pathLink(one.list), 'long'],
  ];
  const rows = subscribers.map((one, at) => ({ ...one, at }));
  return html`
    ${rows.length ? table(columns, rows, { key: (one) => one.at, label: words.tabs.subscribers }) : html`<p class="quiet">${words.noSubscribers}</p>`}
    ${unknown.length ? html`<p>${badge('unknown', words.unknownNodes(unknown.join(', ')))}</p>` : nothing}
    ${service.consumers.length
      ? html`<h2>${words.consumers}</h2>
          ${table([[words.consumer, (one) => shortName(one.id), 'name'], [words.metadata, (one) => metadata(one.metadata)]], service.consumers, { key: (one) => `${one.layout}${one.id}`, label: words.consumers })}`
      : nothing}`;
};

const historyView = ({ history, audit }, params) =>
  show(history, ({ changes, minutes }) => {
    const isShown = ({ at_ms }) => within(params)(at_ms);
    const [shown, lines] = [changes.filter(isShown), (audit?.value?.lines ?? []).filter(isShown)];
    return html`
      ${bars(minutes, params)} ${spanNote(params)}
      ${shown.length || lines.length ? timeline(shown, lines, { limit: 200, isOfOne: true }) : html`<p class="quiet">${words.noHistory}</p>`}`;
  });

/** Returns the instances that are no longer registered. One that has just come back is not gone. */
export function gone({ departures, service }) {
  const { providers = [], gone: dead = [] } = service.value ?? {};
  const present = new Set([...providers, ...dead].map(({ path }) => path));
  // The registrations of dead instances end with their sessions.
  const died = dead.map((one) => ({ ...one, what: 'died', metadata: {} }));
  return [...died, ...(departures?.value?.departures ?? []).filter(({ path }) => !present.has(path))];
}

/** Returns who has changed values of instances, by the paths of the instances. */
export async function reasonsFor(providers) {
  const changed = providers.filter(({ declared }) => declared && Object.keys(declared).length);
  const lists = [...new Set(changed.map(({ path }) => path.slice(0, path.lastIndexOf('/'))))].slice(0, 5);
  const answers = await Promise.all(lists.map((list) => read('/v1/overrides', { below: list.replace(/\/providers$/, ''), limit: 1_000 })));
  const byPath = new Map();
  for (const { path, reasons = {} } of answers.flatMap(({ effects }) => effects)) {
    // One override may change several values.
    const all = new Map(Object.values(reasons).map((reason) => [JSON.stringify(reason), reason]));
    const rule = decoded(path.slice(path.lastIndexOf('/') + 1));
    // An override of a Dubbo provider is a rule beside it, which has its address.
    const own = changed.find((one) => one.path === path) ?? changed.find((one) => rule.includes(`://${one.host}:${one.port}/`));
    if (own) byPath.set(own.path, [...(byPath.get(own.path) ?? []), ...all.values()]);
  }
  return byPath;
}

/** Returns when the shown instances registered, by path: the znodes say it. */
async function registrationTimes(providers) {
  const lists = [...new Set(providers.slice(0, PAGE).map((one) => one.path.slice(0, one.path.lastIndexOf('/'))))].slice(0, 5);
  const times = new Map();
  await Promise.all(
    lists.map(async (list) => {
      const { children } = await read(znodeUrl('children', list), { stats: true, limit: 1_000 });
      for (const { name, stat } of children) if (stat) times.set(`${list}/${name}`, stat.ctime_ms);
    }),
  );
  return times;
}

export const service = {
  title: ({ name }) => name ?? text.pages.services,

  local: ['q', 'skip', ...SPAN],

  parts({ name = '', ns, tab }) {
    const url = `/v1/services/${encodeURIComponent(name)}`;
    const readService = conditionalReader(url, { namespace: ns });
    let latest;
    const ask = () => {
      latest = readService().catch((error) => {
        // It does not exist, or no longer exists.
        if (error.status === 404) return null;
        throw error;
      });
      return latest;
    };
    const suspects = async () => {
      const isSuspect = (await latest)?.providers.some((one) => one.health === 'suspect');
      const { suspects } = isSuspect ? await read('/v1/protection') : { suspects: [] };
      return new Map(suspects.map((one) => [one.session, one]));
    };
    let departed;
    // Only the overview knows which losses have been replaced. It covers all services, so a service without losses skips it.
    const lost = async () => {
      const [service, departures] = (await Promise.all([latest, departed])).map((value) => ({ value }));
      if (!gone({ service, departures }).some(({ what }) => ENDS[what] === 'bad')) return 0;

      const { services } = await read('/v1/overview', { text: name, troubled: true });
      return services.find((one) => one.name === name && one.namespace === (ns ?? ''))?.lost ?? 0;
    };
    return {
      service: ask,
      departures: () => (departed = get('/v1/departures', { service: name, namespace: ns })),
      lost,
      history: () => get('/v1/history', { service: name, namespace: ns }),
      subscribers: atMostEvery(1_000, () => read(`${url}/subscribers`, { namespace: ns })),
      suspects,
      reasons: async () => reasonsFor((await latest)?.providers ?? []),
      ...(tab ? {} : { times: async () => registrationTimes((await latest)?.providers ?? []) }),
      ...(tab === 'history' ? { audit: () => get('/v1/audit', { latest: true, people: true, done: true, text: name, limit: 200 }) } : {}),
    };
  },

  view(data, params, me) {
    const { name, ns, tab = 'instances' } = params;
    if (selectedOf !== `${ns}/${name}`) [selected, selectedOf] = [new Set(), `${ns}/${name}`];
    const { subscribers, history } = data;
    const found = data.service?.value;
    const views = {
      instances: () => instancesView(data, params, me),
      subscribers: () => show(subscribers, (value) => subscribersView(value, found)),
      history: () => historyView(data, params),
      json: () => html`<pre class="code" tabindex="0">${JSON.stringify(found, null, 2).slice(0, JSON_MAX)}</pre>`,
    };
    const counted = found && counts(found.providers, data.lost?.value ?? 0);
    const lead = () => html`
      ${found ? stateBar(counted) : nothing}
      <p class="lead">
        ${found ? words.summary({ ...counted, up: counted.called }) : badge('off', words.gone)}
        ${found && subscribers?.value ? words.subscribers(told(subscribers.value), subscribers.value.subscribers.length) : ''}
        ${history?.value ? latest(history.value.changes) : ''}
      </p>
      ${found && isFailoverOnly(found) ? html`<p>${badge('warn', text.sites.failoverOnly)} ${text.sites.aboutFailoverOnly}</p>` : nothing}
      ${found ? versionsView(found.providers) : nothing}`;
    return html`
      <h1><a href=${href('services')}>${text.pages.services}</a> / ${ns ? html`<span class="quiet">${ns}/</span>` : ''}${shortName(name)}</h1>
      ${data.service?.value === undefined ? nothing : lead()}
      ${found ? tabs(words.tabs, params.tab) : nothing}
      <section class="panel">${show(data.service, () => (found ? (views[tab] ?? views.instances)() : historyView(data, params)))}</section>`;
  },
};
