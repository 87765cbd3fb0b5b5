// The policies: what protects services, what is overridden, and until when.

import { read, send } from './api.js';
import { button, reasonField, timeField } from './actions.js';
import { html, nothing } from './lib/lit-html.js';
import { modeNote } from './nodes.js';
import { badge, manualLink, moment, shortName, show, table } from './parts.js';
import { patternsFor, rightFor } from './rights.js';
import { displayPath } from './stored-keys.js';
import { pathText, plainName, text } from './text.js';
import { endPolicy, policyUrl, undoPolicy } from './traffic.js';

const words = text.policies;
const KINDS = ['overrides', 'removal', 'probe', 'admission', 'disconnect', 'notify', 'layout', 'curator', 'export', 'failover', 'liveness', 'folders', 'history'];
const COMMON = ['reason', 'set_by', 'set_at_ms', 'expires_at_ms', 'pattern', 'mode'];

const effectOf = (policy) =>
  Object.entries(policy)
    .filter(([name]) => !COMMON.includes(name))
    .map(([name, value]) => `${name}: ${typeof value === 'object' ? JSON.stringify(value) : value}`)
    .join(', ');

function parsed({ fields, reason }) {
  const policy = JSON.parse(fields);
  return { ...policy, reason: reason || '-' };
}

const set = () => ({
  title: text.actions.policy.title,
  about: html`${words.fields} ${manualLink('TRAFFIC.md#change-weight-status-or-labels')}, ${manualLink('POLICIES.md')}`,
  send: text.actions.policy.send,
  isWide: true,
  fields: {
    kind: { label: words.kind, kind: 'choice', value: KINDS[0], options: KINDS.map((kind) => [kind, kind]) },
    name: { label: words.name, required: true },
    fields: { label: words.json, kind: 'text', format: () => 'json', value: '{\n  "pattern": "service:web",\n  "weight": 50\n}' },
    reason: reasonField,
    ttl: { ...timeField(text.actions.lasts, 3_600, { isOptional: true }) },
  },
  async check(values) {
    const policy = { ...parsed(values), set_by: '-' };
    const effect = await send('POST', '/v1/policies/test', { kind: values.kind, name: values.name || undefined, policy });
    const lines = [];
    if (effect.matches !== undefined) lines.push(text.actions.matches(effect.matches));
    if (effect.changes?.length) lines.push(text.actions.changes(effect.changes.length), ...effect.changes.slice(0, 5).map(({ path }) => pathText(path)));
    return { lines: [...lines, ...(effect.warnings ?? [])] };
  },
  async run(values) {
    const ttl = Number(values.ttl) || undefined;
    const url = policyUrl(values.kind, values.name);
    await send('PUT', url, { ...parsed(values), ttl_s: ttl });
    return { done: text.actions.policy.done(values.name), undo: { requests: [undoPolicy(url)] } };
  },
});

const remove = ({ kind, name }) => {
  const { title, send: label, done } = text.actions.removePolicy;
  return endPolicy({ kind, name }, { title: title(name), send: label, done: done(name) });
};

export const policies = {
  title: () => text.pages.policies,

  parts: () => ({ policies: () => read('/v1/policies') }),

  view({ policies, cluster }, _, me) {
    const mode = ({ policy: { mode } }) => (mode && mode !== 'enforce' ? html` ${badge('off', words[mode] ?? mode)}` : '');
    const columns = [
      [words.kind, (one) => one.kind],
      [words.name, (one) => html`<b>${shortName(one.name)}</b>${mode(one)}`, 'name'],
      [words.pattern, (one) => html`<code>${shortName(displayPath(one.policy.pattern))}</code>`],
      [words.effect, (one) => effectOf(one.policy), 'long'],
      [words.reason, (one) => html`${one.policy.reason} <small class="quiet">${one.built_in ? '' : plainName(one.policy.set_by)}</small>`, 'long'],
      [words.ends, (one) => (one.policy.expires_at_ms ? moment(one.policy.expires_at_ms) : words.never)],
      ['', (one) => (one.built_in ? '' : button(text.actions.removePolicy.button, () => remove(one), { me, right: rightFor(one.kind), at: one.policy.pattern, isPlain: true }))],
    ];
    const list = (rows) => table(columns, rows, { key: (one) => `${one.kind}/${one.name}`, label: words.title });
    const lists = ({ policies: all, hidden = 0 }) => {
      const [own, builtIn] = [all.filter((one) => !one.built_in), all.filter((one) => one.built_in)];
      return html`
        ${own.length ? list(own) : hidden ? nothing : html`<p class="quiet">${builtIn.length ? words.none : words.noneAtAll}</p>`}
        ${hidden ? html`<p>${badge('unknown', words.hidden(hidden))}</p>` : nothing}
        ${builtIn.length ? html`<details><summary>${words.builtIn(builtIn.length)}</summary>${list(builtIn)}</details>` : nothing}`;
    };
    return html`
      <h1>${words.title}</h1>
      ${modeNote(cluster)}
      <div class="tools"><div class="actions">${button(words.add, set, { me, right: 'steer', at: patternsFor(me, 'steer')[0] })}</div></div>
      <section class="panel">${show(policies, lists)}</section>`;
  },
};
