// The nodes of the cluster, and the last hour of the one that serves this page.

import { get, now, seldom } from './api.js';
import { clientsTable } from './clients.js';
import { html } from './lib/lit-html.js';
import { badge, instead, line, linked, manualLink, rates, sentence, show, table } from './parts.js';
import { bytes, duration, number, text } from './text.js';

const words = text.nodes;

/** The state of the cluster, and when this node was asked for it. Several parts of the console need it at the same time. */
export const cluster = seldom(500, async () => {
  const at = now();
  return { ...(await get('/v1/cluster')), at };
});
/** What all nodes say about themselves, and the last hour of this one. Two pages show them. */
export const facts = seldom(5_000, () => get('/v1/cluster/nodes'));
export const samples = seldom(9_000, () => get('/v1/cluster/samples'));

/** Only operators may see the clients. Others do not ask, because each rejected request is audited. */
const clients = seldom(2_000, async () => ((await get('/v1/whoami')).may.includes('operate') ? get('/v1/cluster/clients') : undefined));

const share = (value, all) => (all ? html`${number(value)} <small class="quiet">/ ${number(all)}</small>` : words.unknown);

/** Returns how worrying a share of something limited is. */
const level = (part) => (part > 0.95 ? 'bad' : part > 0.8 ? 'warn' : '');

/** `nodes` has what the nodes say about themselves, where the caller may know it. */
export function nodesTable(cluster, nodes, { isBrief = false } = {}) {
  const known = new Map((nodes?.value?.nodes ?? []).map((node) => [node.node, node]));
  const rows = cluster.members.map((member) => ({ ...member, facts: known.get(member.node) }));
  const metric = (name, view) => (row) => {
    const metrics = row.facts?.metrics;
    return metrics?.[name] === undefined ? html`<span class="quiet">${words.unknown}</span>` : view(metrics[name], metrics);
  };
  const state = (row) => {
    if (row.facts?.catching_up && !row.facts.stuck) return html`<span title=${row.facts.catching_up}>${badge('warn', words.catchingUp)}</span>`;
    if (row.facts?.problem) return html`<span title=${row.facts.problem}>${badge('bad', words.silent)}</span>`;
    if (row.facts?.stuck) return html`<span title=${row.facts.stuck}>${badge('bad', words.stuck)}</span>`;
    const role = row.node === cluster.leader ? words.leads : words[row.role];
    return badge(row.facts ? 'good' : 'unknown', role);
  };
  const restart = ({ facts }) => {
    if (!facts?.restart) return html`<span class="quiet">${words.unknown}</span>`;
    const { safe, why, clients } = facts.restart;
    const more = `${why}${safe && clients ? `, ${words.reconnect(clients)}` : ''}`;
    const mark = badge(safe ? 'good' : 'warn', safe ? words.safe : words.unsafe);
    return safe && isBrief ? html`<span title=${more}>${mark}</span>` : html`${mark} <small class="quiet">${more}</small>`;
  };
  const columns = [
    [words.node, (row) => html`<b>${row.node}</b>`, 'name id'],
    [words.role, state, 'state'],
    [words.restart, restart, 'long'],
    [words.address, (row) => html`<code>${row.http_addr}</code>`, 'long'],
    [words.version, (row) => row.version ?? words.unknown],
    [words.lag, (row) => (row.lag === null ? words.unknown : number(row.lag)), 'number'],
    [words.clock, (row) => (row.clock_ahead_ms === null ? words.unknown : words.clockAhead(row.clock_ahead_ms))],
    [words.stalled, (row) => (row.facts?.stalled_percent == null ? words.unknown : `${row.facts.stalled_percent}%`), 'number'],
    [words.memory, metric('process_resident_memory_bytes', bytes), 'number'],
    [words.disk, metric('roost_disk_free_bytes', (free, { roost_disk_size_bytes: size }) => html`<span class="level ${level(1 - free / size)}">${bytes(free)}</span>`), 'number'],
    [words.files, metric('process_open_fds', (open, { process_max_fds: all }) => html`<span class="level ${level(open / all)}">${share(open, all)}</span>`), 'number'],
  ];
  const shown = isBrief ? columns.filter(([title]) => ![words.address, words.version, words.clock, words.stalled, words.memory, words.files].includes(title)) : columns;
  return table(shown, rows, { key: (row) => row.node, label: text.overview.nodes });
}

const FORMATS = {
  process_resident_memory_bytes: bytes,
  roost_log_commit_recent_seconds: (seconds) => `${(seconds * 1_000).toFixed(1)} ms`,
};

function charts({ node, at_ms, metrics }) {
  const series = { writes: rates(metrics.roost_zxid, at_ms), ...metrics };
  const chart = ([name, title]) => {
    const [values, format] = [series[name] ?? [], FORMATS[name] ?? ((value) => number(Math.round(value * 10) / 10))];
    const latest = values.findLast((value) => value !== null);
    return html`<div class="tile">
      <span class="quiet">${title}</span><strong>${latest === undefined ? '–' : format(latest)}</strong>${line(values, { title, format })}
    </div>`;
  };
  const since = at_ms.length > 1 ? duration(at_ms.at(-1) - at_ms[0]) : undefined;
  return html`
    <h2>${words.charts(node)}</h2>
    <div class="tiles wide">${Object.entries(words.chart).map(chart)}</div>
    ${since ? '' : html`<p class="quiet">${words.collecting}</p>`}`;
}

/** Says why nodes do not answer, and where to read on. */
const problems = ({ nodes }) =>
  nodes
    .filter(({ problem, catching_up }) => problem && !catching_up)
    .map(({ node, problem }) => html`<p><b>${words.node} ${node}:</b> ${linked(sentence(problem))} ${manualLink('OPERATIONS.md#replace-a-dead-machine')}</p>`);

/** Says where nodes have stopped making progress. */
const stuckNodes = ({ nodes }) =>
  nodes
    .filter(({ stuck }) => stuck)
    .map(({ node, stuck }) => html`<p><b>${words.node} ${node}:</b> ${sentence(stuck)} ${manualLink('TROUBLESHOOTING.md#a-node-is-stuck')}</p>`);

/** Says how far the nodes are that are catching up. */
const laggingNodes = ({ nodes }) =>
  nodes
    .filter(({ catching_up }) => catching_up)
    .map(({ catching_up }) => html`<p>${sentence(catching_up)} ${manualLink('TROUBLESHOOTING.md#a-node-is-catching-up')}</p>`);

/** Says which nodes cannot reach each other, and which nodes relay their connections. */
const brokenLinks = ({ nodes }) =>
  nodes.flatMap((node) => node.broken_links ?? []).map((link) => html`<p>${badge('warn', words.brokenLink)} ${sentence(link)} ${manualLink('OPERATIONS.md#broken-links')}</p>`);

/** Shows the cluster's mode and what it means. Nodes before version 0.7.0 do not report one. */
export function modeNote(cluster) {
  const mode = cluster?.value?.mode;
  if (!mode) return '';
  return html`<p class="lead">${text.modes.name(mode)} ${text.modes[mode]} ${manualLink('CONCEPTS.md#strict-and-protective-mode')}</p>`;
}

/** How to restart nodes, one after the other. */
const steps = () => {
  const [choose, run, wait] = words.stepList;
  return html`<details>
    <summary>${words.steps}</summary>
    <ol><li>${choose}</li><li>${run} <code>${words.command}</code></li><li>${wait}</li></ol>
    <p>${manualLink('OPERATIONS.md#restart-a-node')}</p>
  </details>`;
};

export const nodes = {
  title: () => text.pages.nodes,

  // Without a majority, the others are slow to answer.
  parts: () => ({ known: () => get('/v1/cluster', { known: true }), samples, cluster, nodes: facts, clients }),

  view: ({ known, cluster = known, nodes, samples, clients }) => html`
    <h1>${words.title}</h1>
    ${modeNote(cluster)}
    <section class="panel">${show(cluster, (cluster) => nodesTable(cluster, nodes))} ${nodes?.error ? instead(nodes) : ''} ${nodes?.value ? [problems(nodes.value), stuckNodes(nodes.value), laggingNodes(nodes.value), brokenLinks(nodes.value)] : ''} ${steps()}</section>
    ${clients?.value ? html`<section class="panel"><h2>${text.heaviestClients.title}</h2>${clientsTable(clients.value)}</section>` : ''}
    <section class="panel">${show(samples, charts)}</section>`,
};
