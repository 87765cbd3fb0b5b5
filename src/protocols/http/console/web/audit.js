// The audit, the latest line first.

import { contact, get } from './api.js';
import { html } from './lib/lit-html.js';
import { hidden } from './changes.js';
import { pathLink } from './config-names.js';
import { atMostEvery } from './load.js';
import { badge, choiceGroup, choices, filterField, linked, moment, partly, show, steps, table } from './parts.js';
import { SPAN, spanNote, within } from './span.js';
import { text } from './text.js';
import { whoDid } from './timeline.js';

const words = text.audit;
const LINES = 500;
const MARKS = { ok: 'good', denied: 'bad', observed: 'moving' };

export const audit = {
  title: () => text.pages.audit,

  local: SPAN,

  // What the registry does by itself would fill the page after an incident, so the node leaves it out.
  parts: ({ q, before, by }) => ({ page: atMostEvery(2_000, () => get('/v1/audit', { latest: true, limit: LINES, people: by !== 'all', text: q, before })) }),

  view({ page }, params, me) {
    const { q, before, by } = params;
    const columns = [
      [words.time, (line) => moment(line.at_ms)],
      [words.who, (line) => html`<span title=${line.who.join(', ')}>${whoDid(line)}</span>`],
      [words.what, (line) => line.op],
      [words.path, (line) => pathLink(line.path), 'name'],
      [words.result, (line) => badge(MARKS[line.result] ?? 'warn', line.result)],
      [words.why, (line) => line.reason ?? (line.why ? html`${linked(line.why)} <small class="quiet">${line.rule}</small>` : ''), 'long'],
    ];
    const list = ({ lines: found, next }) => {
      const lines = found.filter(({ at_ms }) => within(params)(at_ms));
      return html`
        ${hidden(me)}
        ${lines.length ? table(columns, lines, { key: (line) => line.seq, label: words.title }) : html`<p class="quiet">${q ? words.noneFound : words.none}</p>`}
        ${steps('before', before, found.length >= LINES && next, text.older)}`;
    };
    return html`
      <h1>${words.title}</h1>
      <p class="lead">${words.about(contact.node)} ${partly(me)}</p>
      <div class="tools">
        ${filterField(words.filter, params)} ${choiceGroup(choices('by', [['', words.people], ['all', words.all]], by))}
      </div>
      ${spanNote(params)}
      <section class="panel">${show(page, list)}</section>`;
  },
};
