// The page of one instance: whether it receives traffic and why, and what operators can do with it.

import { conditionalReader, get, read, znodeUrl } from './api.js';
import { pathLink } from './config-names.js';
import { historyParts, historyView } from './instance-history.js';
import { html, nothing } from './lib/lit-html.js';
import { addressOf, badge, fullName, hasWarning, href, instead, isCalled, metadata, moment } from './parts.js';
import { serviceHref, shortName, show } from './parts.js';
import { ending, gone, instanceActions, reasonsFor, reasonsOf, stateOf, USUAL } from './service.js';
import { displayName } from './stored-keys.js';
import { text } from './text.js';

const words = text.instance;

const HEALTH_MARKS = { healthy: 'good', suspect: 'warn', unhealthy: 'bad' };
// Checks are listed in this order.
const CHECK_MARKS = { critical: 'bad', warning: 'warn', passing: 'good' };

/** Turns the error for something that no longer exists into null. */
function nullIfMissing(error) {
  if (error.status === 404 || error.status === 410) return null;
  throw error;
}

/** Returns the instance that consumers see for the registration at `path`, if there is one. */
function listedAt(service, path) {
  const winner = service?.conflicts.find((conflict) => conflict.path === path)?.winner ?? path;
  return service?.providers.find((one) => registrationsOf(one).some((it) => it.path === winner));
}

const registrationsOf = (instance) => [instance, ...(instance.origins ?? [])];

/** Says whether the instance receives traffic, and why not. */
function verdict(instance, service) {
  const { status, health, weight, checks = [] } = instance;
  if (isCalled(instance) && hasWarning(instance)) return words.warned;
  if (isCalled(instance)) return health === 'suspect' ? words.suspect : words.called;

  if (health === 'unhealthy') {
    const failed = checks.filter((check) => check.status === 'critical' && !check.pending);
    const isLastResort = status === 'up' && weight > 0 && !service.providers.some(isCalled);
    return words.failing(failed.map((check) => check.name), isLastResort);
  }

  return status === 'up' ? words.weightless : words.notCalled(text.states[status] ?? status);
}

function checkView({ id, name, kind, status, pending, output, notes }) {
  const result = pending ? badge('moving', words.pending) : badge(CHECK_MARKS[status], words.results[status]);
  const details = [words.kinds[kind] ?? kind, id !== name && id].filter(Boolean).join(' · ');

  return html`<li>
    <p>${result} <b>${shortName(name)}</b> <small class="quiet">${shortName(details)}</small></p>
    ${notes ? html`<p class="quiet">${notes}</p>` : nothing}
    ${output ? html`<pre class="code" tabindex="0">${output}</pre>` : nothing}
  </li>`;
}

function checksView({ checks, health, site }) {
  if (!checks) {
    const local = health === 'unhealthy' ? words.failingProbes : words.noChecks;
    return html`<p class="quiet">${site ? words.checkedElsewhere(site) : local}</p>`;
  }

  const rank = (check) => Object.keys(CHECK_MARKS).indexOf(check.status);
  return html`<ul class="checks">${checks.toSorted((a, b) => rank(a) - rank(b)).map(checkView)}</ul>`;
}

/** Lists the `[title, value]` pairs that have a value. */
const factList = (rows) => html`<dl class="stat">
  ${rows.filter(([, value]) => value).map(([title, value]) => html`<dt>${title}</dt><dd>${value}</dd>`)}
</dl>`;

function overridesView(instance, reasons, me) {
  const changed = Object.entries(instance.declared ?? {});
  if (!changed.length) return html`<p class="quiet">${words.noOverrides}</p>`;

  // Each field is identified by a JSON pointer into the registration.
  const row = ([pointer, original]) => {
    const field = pointer.split('/').pop().replaceAll('~1', '/').replaceAll('~0', '~');
    const current = pointer.includes('/metadata/') ? instance.metadata[field] : instance[field];
    const shown = (value) => (field === 'status' ? text.states[value] : undefined) ?? value ?? words.notSet;
    return [field, html`<b>${shown(current)}</b> <span class="quiet">${text.service.was(shown(original ?? USUAL[field]))}</span>`];
  };

  return html`${factList(changed.map(row))}
    ${show(reasons, (byPath) => reasonsOf(instance, byPath?.get(instance.path) ?? [], me))}`;
}

function sessionView({ session: id, site }, session) {
  if (!id) return site ? undefined : text.service.permanent;
  return html`<a href=${href('session', { id })}><code>${id}</code></a>
    ${session ? html`<div class="quiet">${words.timeout(session.timeout_ms)}</div>` : nothing}`;
}

function siteView({ site }, { service, sites }) {
  if (!site) return sites?.value?.site && words.localSite(sites.value.site);

  const { state, last_contact_ms: lastContactMs } = service.value?.sites?.[site] ?? {};
  const isCut = state && state !== 'linked';
  return html`${site} ${isCut ? badge('warn', text.sites.states[state] ?? state) : nothing}
    ${lastContactMs ? html`<div class="quiet">${words.lastContact} ${moment(lastContactMs)}</div>` : nothing}`;
}

function detailsView(instance, data) {
  const { path, status, health, weight, group, release, site } = instance;
  const registeredMs = data.registeredMs?.value;
  const registrations = registrationsOf(instance).map((one) => html`<div>${pathLink(one.path)}</div>`);

  return factList([
    [text.service.address, instance.host && html`<code>${addressOf(instance)}</code>`],
    [words.id, html`<code>${shortName(displayName(path))}</code>`],
    [words.status, text.states[status] ?? status],
    [words.health, health && badge(HEALTH_MARKS[health], text.states[health])],
    [text.service.weight, weight?.toString()],
    [words.group, group],
    [words.version, release],
    [text.sites.site, siteView(instance, data)],
    [text.service.session, sessionView(instance, data.session?.value)],
    [site ? words.listedSince : text.service.since, registeredMs && moment(registeredMs)],
    [words.registration, !hasDeparted(instance) && registrations],
    [text.service.metadata, metadata(instance.metadata)],
  ]);
}

/** Returns whether the registration is gone. A dead instance keeps it until its session expires. */
const hasDeparted = (instance) => instance.at_ms !== undefined;

const panel = (title, content) => html`<section class="panel"><h2>${title}</h2>${content}</section>`;

function instanceView(instance, data, params, me) {
  const service = data.service.value;
  const isListed = !instance.what;

  return html`
    <div class="tools verdict">
      ${badge(...stateOf(instance))}
      ${isListed ? html`<span>${verdict(instance, service)}</span>` : ending(instance)}
      <div class="actions">${hasDeparted(instance) ? nothing : instanceActions([instance], service, me)}</div>
    </div>
    ${instance.site ? html`<p class="lead">${words.imported(instance.site)}</p>` : nothing}
    <div class="columns instance-page">
      <div>
        ${isListed || instance.checks ? panel(words.checks, checksView(instance)) : nothing}
        ${isListed ? panel(words.overrides, overridesView(instance, data.reasons, me)) : nothing}
        ${panel(words.history, historyView(data, instance, params))}
      </div>
      ${panel(words.details, detailsView(instance, data))}
    </div>`;
}

export const instance = {
  title: ({ name = '' }) => words.title(name),

  parts(params) {
    const { name = '', ns, path } = params;
    const url = `/v1/services/${encodeURIComponent(name)}`;
    const readService = conditionalReader(url, { namespace: ns });

    // The other parts wait for the latest response about the service.
    let service;
    const ifListed = (ask) => async () => {
      const listed = listedAt(await service, path);
      return listed ? ask(listed).catch(nullIfMissing) : null;
    };

    let sites;
    return {
      service: () => (service = readService().catch(nullIfMissing)),
      departures: () => get('/v1/departures', { service: name, namespace: ns }),
      reasons: ifListed((listed) => reasonsFor([listed])),
      registeredMs: ifListed(async (listed) => (await read(znodeUrl('znodes', listed.path))).stat.ctime_ms),
      session: ifListed(async ({ session }) => session && read(`/v1/sessions/${session}`)),
      // Only the name of this site is needed, which does not change.
      sites: async () => (sites ??= await read('/v1/sites')),
      ...historyParts(params),
    };
  },

  view(data, params, me) {
    const { name = '', ns, path = '' } = params;
    const isLoaded = data.service?.value !== undefined;
    const found = isLoaded && (listedAt(data.service.value, path) ?? gone(data).find((one) => one.path === path));
    const missing = () => (isLoaded ? show(data.departures, () => badge('off', words.missing)) : instead(data.service));

    return html`
      <h1>
        <a href=${href('services')}>${text.pages.services}</a> /
        <a href=${serviceHref(name, ns)}>${shortName(fullName(ns, name))}</a> /
        ${shortName(addressOf(found || { path }))}
      </h1>
      ${found ? instanceView(found, data, params, me) : html`<section class="panel">${missing()}</section>`}`;
  },
};
