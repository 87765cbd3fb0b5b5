// The first page: what is wrong with the fleet, since when, and what has changed? The registry itself comes first only if it is the problem.

import { get, now, seldom } from './api.js';
import { html, nothing } from './lib/lit-html.js';
import { badge, href, line, linked, manualLink, rates, reload, sentence, minuteOf, partly, show, ago, whileAiming, why } from './parts.js';
import { acceptsWrites, headline, isRefusal } from './headline.js';
import { callersOf, incidentList, incidents } from './incidents.js';
import { atMostEvery } from './load.js';
import { cluster, facts, nodesTable, samples } from './nodes.js';
import { sites, sitesPanel } from './sites.js';
import { bars, frameOf, spanChoices, spanNote, spanQuery, within } from './span.js';
import { number, text } from './text.js';
import { timeline } from './timeline.js';

const words = text.overview;

// New lines do not move what somebody is about to click.
const lists = whileAiming();

// It visits every znode and asks every node.
const checkup = seldom(60_000, async () => {
  const at = now();
  return { ...(await get('/v1/cluster/checkup')), at };
});

const firstCommand = () => `curl -N -d port=9001 ${new URL('../v1/services/hello/live', new URL('.', location.href))}`;

/** Looks for problems again when the answers to `ask` say something else about the nodes. */
function noticing(ask, stateOf) {
  let known;
  return async () => {
    const answer = await ask();
    const state = stateOf(answer);
    const hasChanged = known !== undefined && known !== state;
    known = state;
    if (hasChanged) checkAgain();
    return answer;
  };
}

const latestCluster = noticing(cluster, (answer) => answer.accepts_writes);
const latestFacts = noticing(facts, ({ nodes }) => nodes.filter(({ problem, stuck }) => problem || stuck).map(({ node }) => node).join());

/** The state of the registry, as a small line. */
function registry(cluster, nodes, me) {
  const answering = (nodes?.value?.nodes ?? []).filter((node) => !node.problem).length;
  const isWhole = !nodes?.value || answering === cluster.members.length;
  return html`<p class="registry">
    ${badge(isWhole ? 'good' : 'warn', words.writes)} ${words.leader(cluster.leader)}
    ${cluster.mode ? text.modes.name(cluster.mode) : nothing}
    ${nodes?.value ? words.answering(answering, cluster.members.length) : nothing} ${partly(me)}
  </p>`;
}

const headlineView = ({ mark, what, since }) =>
  html`${mark ? badge(mark, what) : what}${since ? html` <small>${words.since(minuteOf(since))}</small>` : nothing}`;

function status(data, me) {
  const { cluster, incidents, nodes } = data;
  const { known, ...shown } = headline(data, me);
  const error = incidents?.error ?? cluster?.error;
  return html`<section class="status ${shown.mark ?? ''}" aria-live="polite">
    <h1 class=${incidents ? nothing : 'waiting'}>${headlineView(shown)}</h1>
    ${known && cluster?.value?.obstacle ? html`<p><strong>${linked(sentence(cluster.value.obstacle))}</strong></p>` : nothing}
    ${known?.mark ? html`<p>${words.lastKnown} ${headlineView(known)}</p>` : nothing}
    ${error ? html`<p>${why(error)}</p>` : nothing}
    ${cluster?.value && !known ? registry(cluster.value, nodes, me) : nothing}
  </section>`;
}

const URGENCY = { critical: 'bad', warning: 'warn', notice: 'moving' };

// The incidents say the same, with more detail.
const OF_SERVICES = ['no_providers', 'no_traffic', 'lost_providers', 'suspects', 'unhealthy'];

/** What the manual says about a problem, by its code, where the remedy names no page. */
const PAGE_OF = {
  backup: 'BACKUP.md#make-backups',
  certificate_files: 'SECURITY.md#replace-certificates-and-secrets',
  clocks: 'GUARANTEES.md#time',
  curator_view: 'SERVICES.md#curator-and-spring-cloud',
  unparsable: 'SERVICES.md#how-instances-are-counted',
  descriptors: 'INSTALL.md#choose-the-machines',
  disk: 'OPERATIONS.md#the-data-directory',
  disk_room: 'OPERATIONS.md#the-data-directory',
  lag: 'MONITORING.md#alerts-and-graphs',
  large_znode: 'LIMITS.md#znodes-and-requests',
  many_children: 'TROUBLESHOOTING.md#clients',
  memory: 'CAPACITY.md#how-much-memory-a-node-needs',
  published_addresses: 'ZOOKEEPER.md#members',
  quota: 'OPERATIONS.md#quotas',
  slow_network: 'OPERATIONS.md#slow-networks',
  renewals_waiting: 'LIMITS.md#load-of-one-node',
  sessions: 'HTTP.md#sessions-and-idempotency-keys',
  settings: 'CONFIGURATION.md',
  short_sessions: 'ZOOKEEPER.md#session-timeouts',
  site_evacuated: 'SITES.md#evacuate-a-site',
  site_failover: 'SITES.md#choose-when-to-fail-over',
  site_link: 'SITES.md#maintain-a-link',
  site_omissions: 'SITES.md#find-out-why-a-service-is-missing',
  partial_patterns: 'POLICIES.md#name-a-service',
  exposed_services: 'SECURITY.md#restrict-dns-and-xds',
  site_overlap: 'SITES.md#limits',
  site_unreachable: 'SITES.md#when-a-link-is-cut',
  slow_disk: 'MONITORING.md#alerts-and-graphs',
  stalled: 'MONITORING.md#alerts-and-graphs',
  versions: 'OPERATIONS.md#upgrade',
  webhook: 'MONITORING.md#send-incidents-to-a-webhook',
  watched_paths: 'LIMITS.md#watches-and-streams',
  writes_waiting: 'LIMITS.md#load-of-one-node',
};

const finding = ({ urgency, code, message, remedy }) => html`
  <li>
    ${badge(URGENCY[urgency], words.urgency[urgency])}
    <div>
      <strong>${linked(sentence(message))}</strong>
      <p>→ ${linked(sentence(remedy))} ${remedy.includes('docs/') ? nothing : manualLink(PAGE_OF[code] ?? 'TROUBLESHOOTING.md')}</p>
    </div>
  </li>`;

const checkAgain = () => {
  checkup(true);
  facts(true);
  reload();
};

const problems = ({ findings: all, at }, isFine) => {
  const findings = all.filter((one) => !OF_SERVICES.includes(one.code) && !(isFine && isRefusal(one)));
  return html`
    ${findings.length ? html`<ul class="findings">${findings.map(finding)}</ul>` : isFine === false ? nothing : html`<p>${badge('good', words.noProblems)}</p>`}
    <p class="quiet">${words.checkedAgo(ago(at))} <button class="plain" @click=${checkAgain}>${words.check}</button></p>`;
};

const tile = (title, value, chart) => html`<div class="tile"><span class="quiet">${title}</span><strong>${value}</strong>${chart}</div>`;

function tiles(totals, samples) {
  const { metrics = {}, at_ms = [] } = samples?.value ?? {};
  const writes = rates(metrics.roost_zxid ?? [], at_ms);
  const latest = (values) => (values?.length ? number(values.at(-1)) : '–');
  const perSecond = writes.at(-1);
  return html`<div class="tiles">
    ${tile(words.tiles.services, totals ? number(totals.services) : '–', html`<a href=${href('services')}>${words.allServices}</a>`)}
    ${tile(words.tiles.instances, totals ? number(totals.providers) : '–', line(metrics.roost_ephemerals ?? [], { title: text.nodes.chart.roost_ephemerals }))}
    ${tile(words.tiles.sessions, latest(metrics.roost_sessions), line(metrics.roost_sessions ?? [], { title: words.tiles.sessions }))}
    ${tile(words.tiles.writes, perSecond === undefined ? '–' : number(Math.round(perSecond * 10) / 10), line(writes, { title: words.tiles.writes }))}
  </div>`;
}

const hour = ({ changes, minutes, since_ms }, audit, params) => {
  const isShown = ({ at_ms }) => within(params)(at_ms);
  const [shown, lines] = [changes.filter(isShown), audit.filter(isShown)];
  return html`
    ${bars(minutes, params, frameOf(params))} ${spanChoices()} ${spanNote(params)}
    ${shown.length || lines.length ? timeline(shown, lines) : html`<p class="quiet">${minutes.length ? words.quietSpan : words.quietHour}</p>`}
    ${frameOf(params).from < since_ms ? html`<p class="quiet">${words.knownSince(minuteOf(since_ms))}</p>` : nothing}`;
};

const firstSteps = () => html`<section class="panel"><p>${words.firstService}</p><pre>${firstCommand()}</pre></section>`;

export const overview = {
  title: () => text.pages.overview,

  // Browsers send few requests at a time. Slow ones come last: they also ask other nodes.
  parts: (params) => ({
    incidents,
    ...(params.incident && { callers: atMostEvery(5_000, () => callersOf(params.incident)) }),
    history: atMostEvery(3_000, () => get('/v1/history', { sums: true, ...spanQuery(params) })),
    audit: atMostEvery(3_000, () => get('/v1/audit', { latest: true, people: true, done: true, limit: 500 })),
    samples,
    cluster: latestCluster,
    sites,
    nodes: latestFacts,
    checkup,
  }),

  view(data, params, me) {
    const { cluster, samples, nodes, callers } = data;
    const { incidents, history, audit, checkup } = lists({ ...data });
    const isFine = acceptsWrites(cluster, checkup);
    const totals = incidents?.value?.totals;
    return html`
      ${status(data, me)}
      ${totals?.services === 0 ? firstSteps() : nothing}
      ${incidents?.value?.incidents.length === 0 && !params.incident ? nothing : html`
        <section class="panel">
          <h2>${text.incidents.title}</h2>
          ${show(incidents, (value) => incidentList(value, within(params), { me, wanted: params.incident, callers: callers?.value }))}
        </section>`}
      ${tiles(totals, samples)}
      ${sitesPanel(data.sites)}
      <div class="columns">
        <section class="panel">
          <h2>${params.from ? words.then : words.hour} <a class="aside" href=${href('changes')}>${words.allChanges}</a></h2>
          ${show(history, (history) => hour(history, audit?.value?.lines.filter((line) => params.from || line.at_ms > now() - 3_600_000) ?? [], params))}
        </section>
        <div>
          <section class="panel">
            <h2>${words.nodes} <a class="aside" href=${href('nodes')}>${words.allNodes}</a></h2>
            ${show(cluster, (cluster) => nodesTable(cluster, nodes, { isBrief: true }))}
          </section>
          <section class="panel">
            <h2>${words.problems}</h2>
            ${checkup ? show(checkup, (found) => problems(found, isFine)) : html`<p class="quiet waiting">${words.checking}</p>`}
          </section>
        </div>
      </div>`;
  },
};
