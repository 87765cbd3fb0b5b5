// The links to other sites, and the services that fail over to them.

import { read } from './api.js';
import { html, nothing } from './lib/lit-html.js';
import { atMostEvery } from './load.js';
import { badge, fullName, linked, manualLink, sentence, serviceHref, shortName, table } from './parts.js';
import { duration, number, text } from './text.js';

const words = text.sites;

const MARKS = { linked: 'good', connecting: 'moving', unreachable: 'bad', unlinking: 'off' };

// An evacuation can affect every service, and the panel is small.
const FAILOVERS_SHOWN = 10;

export const sites = atMostEvery(2_000, () => read('/v1/sites'));

const state = (link) => html`
  ${badge(MARKS[link.state] ?? 'unknown', words.states[link.state] ?? link.state)} ${link.evacuated ? badge('warn', words.evacuated) : nothing}`;

const failovers = ({ failovers }) => html`
  ${failovers.slice(0, FAILOVERS_SHOWN).map(
    ({ namespace, service, instances }) => html`<a href=${serviceHref(service, namespace)}>${shortName(fullName(namespace, service))}</a> (${number(instances)}) `,
  )}
  ${failovers.length > FAILOVERS_SHOWN ? words.more(failovers.length - FAILOVERS_SHOWN) : nothing}`;

const COLUMNS = [
  [words.site, (link) => html`<b>${link.name}</b>`, 'name id'],
  [words.state, state, 'state'],
  [words.age, (link) => (link.age_ms === null ? '–' : duration(link.age_ms)), 'number'],
  [words.instances, (link) => number(link.instances), 'number'],
  [words.failover, failovers, 'long'],
];

/** Returns the panel about the linked sites, or nothing if there are none. */
export function sitesPanel(part) {
  const { site, links = [], evacuations = [] } = part?.value ?? {};
  if (!links.length) return nothing;

  return html`<section class="panel">
    <h2>${words.title(site)}</h2>
    ${table(COLUMNS, links, { key: (link) => link.name, label: words.title(site) })}
    ${evacuations.map((one) => html`<p>${badge('warn', words.evacuation(one.site))} <q>${one.reason}</q></p>`)}
    ${links.filter((link) => link.error).map((link) => html`<p><b>${link.name}:</b> ${linked(sentence(link.error))} ${manualLink('SITES.md#when-a-link-is-cut')}</p>`)}
  </section>`;
}
