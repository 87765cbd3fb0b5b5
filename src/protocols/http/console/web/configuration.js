// The Configuration page: Consul keys, etcd keys and Nacos entries in one list.

import { read } from './api.js';
import { button } from './actions.js';
import { createKey, deletePrefix } from './config-actions.js';
import { keyHref, keyText, storeText } from './config-names.js';
import { html, nothing } from './lib/lit-html.js';
import { atMostEvery } from './load.js';
import { badge, choiceGroup, filterField, here, manualLink, moment, PAGE, partly, show, steps, table } from './parts.js';
import { patternsFor } from './rights.js';
import { bytes, text } from './text.js';

const words = text.configuration;

const COLUMNS = [
  [words.key, (key) => html`<a href=${keyHref(key)}><code>${keyText(key)}</code></a> ${key.session ? badge('moving', words.held[key.store]) : nothing}`, 'name'],
  [words.store, storeText],
  [words.size, (key) => bytes(key.size), 'number'],
  [words.modified, (key) => moment(key.modified_ms)],
];

function listView({ keys, next }, params) {
  const isFiltered = params.q || params.prefix || params.store || params.after;
  const empty = isFiltered ? html`${next ? words.noMatchYet : words.noMatch}` : html`${words.none} ${manualLink('KEYS.md')}`;
  return html`
    ${keys.length ? table(COLUMNS, keys, { key: (key) => key.path, label: text.pages.configuration }) : html`<p class="quiet">${empty}</p>`}
    ${steps('after', params.after, next, text.next)}`;
}

/** Links that select a store. They also reset the namespace and the page, which belong to the previous store. */
const storeChoices = (current = '') =>
  [['', words.allStores], ...Object.entries(words.stores)].map(
    ([store, title]) => html`<a href=${here({ store, ns: '', after: '' })} aria-current=${store === current ? 'page' : nothing}>${title}</a>`,
  );

export const configuration = {
  title: () => text.pages.configuration,

  parts: ({ store, ns, prefix, q, after }) => ({
    list: atMostEvery(1_000, () => read('/v1/keys', { store, namespace: ns, prefix, text: q?.trim(), after, limit: PAGE })),
  }),

  view({ list }, params, me) {
    const { store, ns: namespace, prefix } = params;
    const needsWrite = { me, right: 'write', at: patternsFor(me, 'write')[0] };
    const scope = html`<p>
      ${words.onlyPrefix(namespace)} <code>${prefix}</code> <a href=${here({ prefix: '', ns: '', after: '' })}>${words.showAll}</a>
    </p>`;

    return html`
      <h1>${text.pages.configuration}</h1>
      <p class="lead">${partly(me)}</p>
      <div class="tools">
        ${filterField(words.search, params)} ${choiceGroup(storeChoices(store))}
        <div class="actions">
          ${button(words.deletePrefix, () => deletePrefix({ store, namespace, prefix }), needsWrite)}
          ${button(words.create, () => createKey({ store, namespace, key: prefix }), { ...needsWrite, isMain: true })}
        </div>
      </div>
      <section class="panel">${prefix || namespace ? scope : nothing} ${show(list, (page) => listView(page, params))}</section>`;
  },
};
