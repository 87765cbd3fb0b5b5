// All services, the worst first. The search also finds instances by address, id and metadata.

import { get, read } from './api.js';
import { button } from './actions.js';
import { html, nothing } from './lib/lit-html.js';
import { addressOf, ago, badge, choiceGroup, choices, condition, filterField, fullName, href, instanceHref, manualLink, metadata, PAGE, pager, partly, serviceHref, shortName, show, Steady, steps, table } from './parts.js';
import { patternsFor } from './rights.js';
import { groupOf } from './search.js';
import { ending, stateOf } from './service.js';
import { stateBar, versionLine } from './shares.js';
import { number, text } from './text.js';
import { confirmDead, deregisterGroup, drainGroup, groupName, setWeightOfGroup, takeOutGroup } from './traffic.js';

const words = text.services;
// The names of services are searched separately.
const FIRST = 'instances:/';
const COLUMNS_MAX = 12;

const steady = new Steady();

const nameOf = ({ name, namespace }) =>
  html`<a href=${serviceHref(name, namespace)}>${namespace ? html`<span class="quiet">${namespace}/</span>` : ''}${shortName(name)}</a>`;

/** How many instances there are, of how many that there were, and what they do. Whole services have no bar: it would draw the eye. */
const instancesOf = ({ instances: counts, providers, lost }) => html`
  <span class="count">${lost ? words.left(providers, providers + lost) : number(providers)}</span>${lost || (counts && counts.up !== providers) ? stateBar({ ...counts, lost }) : ''}`;

const failoverMark = html`<span title=${text.sites.aboutFailoverOnly}>${badge('warn', text.sites.failoverOnly)}</span>`;

const byName = new Intl.Collator('en', { numeric: true });

/** Columns with the instances of each service by the value of a label. So a dead zone is a red column. */
function gridOf(services, label) {
  const sums = new Map();
  for (const [value, { healthy, troubled }] of services.flatMap(({ labels = {} }) => Object.entries(labels))) {
    const sum = sums.get(value) ?? { value, healthy: 0, troubled: 0 };
    sums.set(value, { value, healthy: sum.healthy + healthy, troubled: sum.troubled + troubled });
  }
  // If there are too many, these matter most.
  const shown = [...sums.values()].sort((a, b) => b.troubled - a.troubled || b.healthy - a.healthy).slice(0, COLUMNS_MAX);
  const cell = (value) => ({ row }) => {
    const { healthy, troubled } = row.labels?.[value] ?? {};
    if (healthy === undefined) return '';
    const mark = !troubled ? 'good' : healthy ? 'warn' : 'bad';
    const counts = badge(mark, troubled ? words.left(healthy, healthy + troubled) : number(healthy));
    return html`<a href=${href('service', { name: row.name, ns: row.namespace, q: value && `${label}=${value}` })}>${counts}</a>`;
  };
  return shown
    .sort((a, b) => byName.compare(a.value, b.value))
    .map(({ value }) => [value ? html`<a href=${href('services', { q: `${label}=${value}` })}>${value}</a>` : words.noLabel, cell(value), 'share', value || words.noLabel]);
}

const list = ({ services, matched, totals }, { q, only, by, skip = 0 }) => {
  if (!services.length) {
    return html`<p class="quiet">${!totals.services ? html`${words.none} ${manualLink('REGISTER.md')}` : q ? words.noneFound : words.noneTroubled}</p>`;
  }
  const rows = steady.order(services, (one) => fullName(one.namespace, one.name));
  const columns = [
    [words.state, ({ row }) => condition(row.condition), 'state'],
    [words.name, ({ row }) => html`${nameOf(row)} ${row.failover_only ? failoverMark : nothing}`, 'name'],
  ];
  const details = [
    [words.instances, ({ row }) => instancesOf(row), 'bar'],
    [words.versions, ({ row }) => (row.instances ? versionLine(row.instances.versions) : ''), 'long'],
    [words.problems, ({ row }) => (row.condition === 'empty' ? '' : text.trouble(row, row.lost_at_ms && ago(row.lost_at_ms))), 'long'],
  ];
  // Only some frameworks register consumers.
  if (totals.consumers) details.push([words.consumers, ({ row }) => (row.consumers ? number(row.consumers) : ''), 'number']);
  const rowClass = ({ isGone }) => isGone && 'gone';
  return html`
    ${by ? html`<p class="quiet">${words.grid}</p>` : nothing}
    ${table([...columns, ...(by ? gridOf(services, by) : details)], rows, { key: ({ row }) => fullName(row.namespace, row.name), rowClass, label: words.title })}
    ${pager(Number(skip), matched)}`;
};

/** What can be done with all instances of a group. */
function groupActions(group, found, me) {
  const name = groupName(group);
  const { selector = {} } = group;
  const labels = Object.keys(selector);
  // The search also finds parts of values, but actions concern exact ones.
  const [like] = found.filter(({ metadata }) => labels.every((label) => label in metadata));
  if (labels.length && !found.some(({ metadata }) => labels.every((label) => metadata[label] === selector[label]))) {
    const whole = like && labels.map((label) => `${label}=${like.metadata[label]}`).join(' ');
    return whole ? html`<div class="tools"><span>${words.wholeValue} <a href=${href('services', { q: whole })}>${whole}</a></span></div>` : nothing;
  }
  // The node leaves out what the user may not change.
  const somewhere = (right) => ({ me, right, at: patternsFor(me, right)[0] });
  const suspects = found.filter(({ health }) => health === 'suspect');
  return html`<div class="tools">
    <span>${words.group(name)}</span>
    ${button(text.actions.out.button, () => takeOutGroup(group, me), somewhere('steer'))}
    ${button(text.actions.weight.button, () => setWeightOfGroup(group, me), somewhere('steer'))}
    ${button(text.actions.drain.button, () => drainGroup(group, me), somewhere('steer'))}
    ${button(text.actions.deregister.button, () => deregisterGroup(group, me), somewhere('register'))}
    ${suspects.length ? button(text.actions.confirm.button, () => confirmDead(suspects), somewhere('operate')) : nothing}
  </div>`;
}

/** The instances that contain the words of a search, after the ones that are gone. */
const instances = ({ instances: found, instance_count: all, next }, gone, { q, after }, me) => {
  const address = (one) => html`<code>${shortName(addressOf(one))}</code>`;
  const link = (one) => html`<a href=${instanceHref(one.service, one.namespace, one.path)}>${address(one)}</a>`;
  const columns = [
    [text.service.state, (one) => badge(...stateOf(one)), 'state'],
    [text.service.address, (one) => (one.what ? html`<s>${link(one)}</s> ${ending(one)}` : link(one)), 'name'],
    [words.name, (one) => nameOf({ name: one.service, namespace: one.namespace })],
    [text.service.metadata, (one) => metadata(one.metadata), 'long'],
  ];
  const group = groupOf(q);
  return html`
    <section class="panel">
      <h2>${after ? words.further(all) : words.matching(all, gone.length)}</h2>
      ${group && found.length ? groupActions(group, [...found, ...gone], me) : nothing}
      ${table(columns, [...(after ? [] : gone), ...found], { key: (one) => one.path, rowClass: (one) => one.what && 'ended', label: text.service.tabs.instances })}
      ${steps('after', after, next, text.next)}
    </section>`;
};

export const services = {
  title: () => text.pages.services,

  parts({ q = '', only, by, skip, after = FIRST }) {
    // With a colon, the address of a host is not the beginning of a longer one.
    const wanted = /^[\d.]+$/.test(groupOf(q.trim())?.ip) ? `${q.trim()}:` : q.trim();
    return {
      list: () => read('/v1/overview', { text: q, troubled: only === 'trouble', by, skip, limit: PAGE }),
      ...(wanted && {
        found: () => read('/v1/search', { text: wanted, limit: PAGE, count: true, after }),
        gone: () => get('/v1/departures', { text: wanted, limit: PAGE }),
      }),
    };
  },

  view: ({ list: all, found, gone }, params, me) => {
    const totals = all?.value?.totals;
    const present = new Set(found?.value?.instances.map(({ path }) => path));
    const lost = (gone?.value?.departures ?? []).filter(({ path }) => !present.has(path));
    const hasInstances = params.q && found?.value && found.value.instances.length + lost.length > 0;
    const counted = (title, value) => html`${title} <small>${value === undefined ? '' : number(value)}</small>`;
    const kinds = [['', counted(words.all, totals?.services)], ['trouble', counted(words.troubled, totals?.troubled)]];
    return html`
      <h1>${words.title}</h1>
      <p class="lead">${partly(me)}</p>
      <div class="tools">
        ${filterField(words.filter, params)} ${choiceGroup(choices('only', kinds, params.only))}
        ${choiceGroup(choices('by', Object.entries(words.by), params.by))}
      </div>
      ${all?.value?.matched === 0 && hasInstances ? nothing : html`<section class="panel">${show(all, (value) => list(value, params))}</section>`}
      ${hasInstances ? instances(found.value, lost, { ...params, q: params.q.trim() }, me) : nothing}`;
  },
};
