// Small templates that several pages share.

import { now, query } from './api.js';
import { html, nothing, svg } from './lib/lit-html.js';
import { repeat } from './lib/directives/repeat.js';
import { displayName } from './stored-keys.js';
import { number, shorten, text } from './text.js';

/** Draws the page again, after its own state has changed. */
export const redraw = () => dispatchEvent(new Event('redraw'));
/** Asks for the data of the page again. */
export const reload = () => dispatchEvent(new Event('reload'));

/** Returns the relative address of a page. All pages are on one level, so it works behind every proxy. */
export const href = (page, params) => `${page === 'overview' ? './' : page}${query(params)}`;

/** Where the manual is, from the pages of the console. */
export const MANUAL = '../docs/';

/** Returns a link to a page of the manual, such as `SECURITY.md#certificates`. */
export function manualLink(page) {
  const [name, section] = page.replace('.md', '').split('#');
  const title = name[0] + name.slice(1).toLowerCase();
  return html`<a href="${MANUAL}${page}">${title}${section ? ` › ${section.replaceAll('-', ' ')}` : ''}</a>`;
}

/** Returns a message of the node as a sentence of its own. */
export const sentence = (message) => (message ? `${message[0].toUpperCase()}${message.slice(1)}${/[.!?]$/.test(message) ? '' : '.'}` : '');

// Where these commands would show or change the same.
const PAGES_OF_COMMANDS = {
  'roost audit': ['audit', { q: 'denied' }],
  'roost protection': ['services', { only: 'trouble' }],
  'roost services': ['services', { only: 'trouble' }],
  'roost status': ['nodes'],
  setquota: ['tree', { path: '/zookeeper/quota' }],
};

/** Returns a command as code, with the page for the same beside it. */
function commandView(command) {
  const [, [page, params] = []] = Object.entries(PAGES_OF_COMMANDS).find(([name]) => command.startsWith(name)) ?? [];
  return html`<code>${command}</code>${page ? html` (<a href=${href(page, params)}>${text.open(page)}</a>)` : nothing}`;
}

// Pages of the manual, commands, nodes and sessions. A page has no folder in the messages of 0.13 and earlier.
const NAMED = /(\bdocs\/(?:[a-z]+\/)?[A-Z_]+\.md(?:#[\w-]+)?|`[^`]+`|\b[Nn]odes? \d+(?:(?:, | and )\d+)*\b|\b0x[0-9a-f]{16}\b)/;

/** Returns a message of the node with links to what it names. */
export const linked = (message) =>
  String(message ?? '')
    .split(NAMED)
    .map((piece, at) => {
      if (at % 2 === 0) return piece;
      if (piece.startsWith('`')) return commandView(piece.slice(1, -1));
      if (piece.startsWith('docs/')) return manualLink(piece.split('/').at(-1));
      return html`<a href=${piece.startsWith('0x') ? href('session', { id: piece }) : href('nodes')}>${piece}</a>`;
    });

export function go(address, { replace = false } = {}) {
  history[replace ? 'replaceState' : 'pushState'](null, '', address);
  dispatchEvent(new Event('navigate'));
}

/** Returns the address of this page with other parameters. */
export function here(changes) {
  const params = { ...Object.fromEntries(new URLSearchParams(location.search)), ...changes };
  return href(location.pathname.split('/').pop() || 'overview', params);
}

const TYPING_MS = 150;
let typing;

/** Goes to this page with other parameters when somebody has stopped typing. */
function filterBy(changes) {
  clearTimeout(typing);
  typing = setTimeout(() => go(here(changes), { replace: true }), TYPING_MS);
}

/** A field that filters the page. Its address has the text in the parameter `name`. */
export const filterField = (label, params, name = 'q') => html`
  <input type="search" class="filter" placeholder=${label} aria-label=${label} .value=${params[name] ?? ''}
    @input=${(event) => filterBy({ skip: '', before: '', after: '', [name]: event.target.value })}>`;

/** Links that choose the value of the parameter `name`. `options` has `[value, title]`. */
export const choices = (name, options, current = '') =>
  options.map(([value, title]) => html`<a href=${here({ skip: '', [name]: value })} aria-current=${value === current ? 'page' : nothing}>${title}</a>`);

/** The same as a group, with more beside them. */
export const choiceGroup = (links, more = nothing) => html`<nav class="choices" aria-label=${text.navigation.choice}>${links}${more}</nav>`;

export const serviceHref = (name, namespace, tab) => href('service', { name, ns: namespace, tab });

export const instanceHref = (service, namespace, path) => href('instance', { name: service, ns: namespace, path });

/** Returns `host:port`, or the ID of an instance whose registration could not be read. */
export const addressOf = ({ host, port, path }) => (host ? `${host}:${port}` : displayName(path));

/** Shows a name that a user has chosen. If it has to be shortened, its tooltip has the full name. */
export function shortName(name = '', length = undefined) {
  const shown = shorten(name, length);
  return html`<bdi title=${shown === name ? nothing : name}>${shown}</bdi>`;
}

/** Returns the name of a service, with its namespace if it has one. */
export const fullName = (namespace, name) => (namespace ? `${namespace}/${name}` : name);

const SHAPES = {
  bad: svg`<rect x="1" y="1" width="10" height="10" rx="1"/>`,
  warn: svg`<path d="M6 .5 11.8 11H.2z"/>`,
  moving: svg`<path d="M6 .5 11.5 6 6 11.5.5 6z"/>`,
  off: svg`<circle cx="6" cy="6" r="4.2" fill="none" stroke="currentColor" stroke-width="1.8"/>`,
  good: svg`<circle cx="6" cy="6" r="4"/>`,
  unknown: svg`<path d="M3 4a3 3 0 1 1 4 3L6 8v1M6 10.5v1" fill="none" stroke="currentColor" stroke-width="1.6"/>`,
};

/** A shape and a word: no meaning depends on colour alone. */
export const badge = (kind, word) =>
  html`<span class="badge ${kind}"><svg viewBox="0 0 12 12" aria-hidden="true">${SHAPES[kind]}</svg>${word}</span>`;

export const CONDITIONS = { down: 'bad', degraded: 'warn', ok: 'good', empty: 'off' };
export const condition = (name) => badge(CONDITIONS[name] ?? 'unknown', text.condition[name] ?? name);

/** Returns whether consumers call an instance. They also call silent ones. */
export const isCalled = ({ health, status, weight }) => health !== 'unhealthy' && status === 'up' && weight > 0;

/** Returns whether one of an instance's checks reports a warning. */
export const hasWarning = ({ checks }) => checks?.some((check) => check.status === 'warning') ?? false;

/** Returns the mark and the word for an instance: what the registry knows counts more than what the instance says. */
export function standing({ health, status, weight, checks }) {
  if (health === 'unhealthy') return ['bad', text.states.unhealthy];
  if (health === 'suspect') return ['warn', text.states.suspect];
  if (status === 'up' && weight > 0 && hasWarning({ checks })) return ['warn', text.states.warning];
  if (status === 'up') return weight > 0 ? ['good', text.states.up] : ['off', text.states.idle];
  return [status === 'out_of_service' ? 'off' : 'moving', text.states[status] ?? status];
}

const ZONE = 'roost-utc';
export const clock = {
  zone: () => (localStorage.getItem(ZONE) === 'yes' ? 'utc' : 'local'),
  choose(zone) {
    localStorage.setItem(ZONE, zone === 'utc' ? 'yes' : 'no');
    redraw();
  },
};

export const ago = (ms) => text.ago(now() - ms);

/** Returns a function that writes a time in the chosen zone. A formatter is much slower to make than to use. */
function format(options) {
  const made = (timeZone) => new Intl.DateTimeFormat('en-GB', { ...options, timeZone, hourCycle: 'h23' });
  const zones = { utc: made('UTC'), local: made() };
  return (ms) => zones[clock.zone()].format(ms);
}

const time = format({ hour: '2-digit', minute: '2-digit', second: '2-digit' });
const day = format({ day: 'numeric', month: 'short' });
const minute = format({ hour: '2-digit', minute: '2-digit' });

/** Returns the day of a time, for headings. */
export const plainDay = format({ weekday: 'long', day: 'numeric', month: 'long' });

/** Returns the time of day, with the date if it is not today. */
export const timeOf = (ms) => (day(ms) === day(now()) ? time(ms) : `${day(ms)} ${time(ms)}`);

/** The same without seconds. */
export const minuteOf = (ms) => (day(ms) === day(now()) ? minute(ms) : `${day(ms)} ${minute(ms)}`);

/** A time, and how long ago it was. */
export const moment = (ms) =>
  html`<time datetime=${new Date(ms).toISOString()} title=${new Date(ms).toISOString()}
    ><span class="ago">${ago(ms)}</span> <span class="clock">${timeOf(ms)}</span></time>`;

/** Says why a request has failed, with a link to what the manual says about such errors. */
export const why = ({ code, message }) => html`${linked(sentence(message))} ${code ? manualLink(`ERRORS.md#${code}`) : nothing}`;

/** What a part of a page shows instead of its data: each cause has its own text. */
export const instead = ({ error } = {}) => {
  if (!error) return html`<p class="quiet waiting">${text.loading}</p>`;
  return html`<p class="quiet">${badge('unknown', error.status === 403 ? text.notPermitted : text.noAnswer)} ${why(error)}</p>`;
};

/** Says that lists may be incomplete, to users who may not read everything. */
export const partly = (me) => (!me || me.may.includes('read') ? nothing : text.partly);

/** Shows a part of a page, or why it is missing. */
export const show = (part, view) => (part?.value === undefined ? instead(part) : view(part.value));

/** A table whose rows become cards on a phone. `columns` has `[heading, cell, class, name]`. The name is the heading, unless that is a template. */
export const table = (columns, rows, { key, rowClass, label }) => html`
  <table aria-label=${label ?? nothing}>
    <thead>
      <tr>${columns.map(([heading, , kind]) => html`<th scope="col" class=${kind ?? nothing}>${heading}</th>`)}</tr>
    </thead>
    <tbody>
      ${repeat(rows, key, (row) => html`<tr class=${rowClass?.(row) || nothing}>
        ${columns.map(
          ([heading, cell, kind, name = typeof heading === 'string' ? heading : nothing]) =>
            html`<td class=${kind ?? nothing} data-name=${name}><div>${cell(row)}</div></td>`,
        )}
      </tr>`)}
    </tbody>
  </table>`;

export const PAGE = 200;

/** Links to the pages of a list that has so many items. */
export const pager = (skip, all) =>
  all <= PAGE
    ? nothing
    : html`<nav class="pager" aria-label=${text.navigation.list}>
        ${text.pageOf(skip + 1, Math.min(skip + PAGE, all), all)}
        ${skip > 0 ? html`<a href=${here({ skip: skip - PAGE || '' })}>${text.previous}</a>` : nothing}
        ${skip + PAGE < all ? html`<a href=${here({ skip: skip + PAGE })}>${text.next}</a>` : nothing}
      </nav>`;

/** Links through a list whose pages begin after an item: that of this page, and that of the next one, by the parameter `name`. */
export const steps = (name, current, next, title) => html`
  <nav class="pager" aria-label=${text.navigation.list}>
    ${current ? html`<a href=${here({ [name]: '' })}>${text.first}</a>` : nothing}
    ${next ? html`<a href=${here({ [name]: next })}>${title}</a>` : nothing}
  </nav>`;

/** Tabs that are links, so that each has an address. */
export const tabs = (names, current) => html`
  <nav class="tabs" aria-label=${text.navigation.tabs}>
    ${choices('tab', Object.entries(names).map(([name, title], at) => [at ? name : '', title]), current)}
  </nav>`;

/** A line over time. `values` may contain gaps (null). */
export function line(values, { title, format = number }) {
  const known = values.filter((value) => value !== null && value !== undefined);
  if (known.length < 2) return html`<svg class="line" viewBox="0 0 100 30" role="img" aria-label=${title}></svg>`;
  const [low, high] = [Math.min(...known), Math.max(...known)];
  const x = (at) => (at * 100) / (values.length - 1);
  const y = (value) => (high === low ? 22 : 27 - ((value - low) * 24) / (high - low));
  const points = values.flatMap((value, at) => (value === null ? [] : [`${x(at).toFixed(2)},${y(value).toFixed(2)}`]));
  const range = low === high ? format(low) : `${format(low)} … ${format(high)}`;
  return html`<svg class="line" viewBox="0 0 100 30" preserveAspectRatio="none" role="img" aria-label="${title}: ${range}">
    <title>${title}: ${range}</title>
    <polygon points="0,30 ${points.join(' ')} 100,30"></polygon>
    <polyline points=${points.join(' ')} vector-effect="non-scaling-stroke"></polyline>
  </svg>`;
}

/** Returns the growth per second between the samples of a counter. */
export const rates = (values, timesMs) =>
  values.slice(1).map((value, at) => {
    const [seconds, before] = [(timesMs[at + 1] - timesMs[at]) / 1_000, values[at]];
    return value === null || before === null || seconds <= 0 ? null : Math.max(value - before, 0) / seconds;
  });

// What only the clients of one protocol read, as JSON.
const OF_ONE_PROTOCOL = ['consul.service', 'consul.node', 'eureka-instance'];

/** The metadata of an instance or a consumer. */
export const metadata = (pairs) => {
  const shown = Object.entries(pairs).filter(([key]) => !OF_ONE_PROTOCOL.includes(key));
  return shown.length === 0 ? '' : html`<span class="pairs">${shown.map(([key, value]) => html`<span>${shortName(key)}=<b>${shortName(value)}</b></span>`)}</span>`;
};

/** Keeps rows where they are while somebody points at them: values change, new rows come last, and rows that are gone stay. */
export class Steady {
  #rows = [];

  /** Returns the rows in the order to show, each as `{row, isGone}`. */
  order(rows, key) {
    const present = new Map(rows.map((row) => [key(row), row]));
    if (!isHeld()) this.#rows = rows;
    const known = new Set(this.#rows.map(key));
    this.#rows = [...this.#rows.map((row) => present.get(key(row)) ?? row), ...rows.filter((row) => !known.has(key(row)))];
    return this.#rows.map((row) => ({ row, isGone: !present.has(key(row)) }));
  }
}

/** Returns whether somebody points at the rows of the page, or has the focus in them. */
const isHeld = () => document.querySelector('main tbody:hover, main tbody:focus-within') !== null;

const AIMING_MS = 2_000;
let movedAt = 0;
addEventListener('pointermove', () => (movedAt = Date.now()), { passive: true });

/** Returns whether somebody is about to click on something in the page. */
const isAiming = () => Date.now() - movedAt < AIMING_MS && document.querySelector('main a:hover, main button:hover') !== null;

/** Returns a function that returns the latest value, but the one before while somebody is about to click on what it shows. */
export function whileAiming() {
  let kept;
  return (value) => (kept = kept && isAiming() ? kept : value);
}
