// The Configuration page: Consul keys, etcd keys and Nacos entries, by folder. A search lists its results without folders.

import { read } from './api.js';
import { button } from './actions.js';
import { createKey, deletePrefix } from './config-actions.js';
import { folderLinks, keyHref, prefixHref, storeText } from './config-names.js';
import { html, nothing } from './lib/lit-html.js';
import { atMostEvery } from './load.js';
import { badge, choiceGroup, filterField, here, href, manualLink, moment, PAGE, partly, shortName, show, steps, table } from './parts.js';
import { patternsFor } from './rights.js';
import { keyText } from './stored-keys.js';
import { bytes, text } from './text.js';

const words = text.configuration;

const FOLDER_ICON = html`<svg class="folder" viewBox="0 0 16 16" aria-hidden="true"><path d="M1.5 3h4.5l1.5 2h7v8h-13z"/></svg>`;
const KEY_ICON = html`<svg viewBox="0 0 16 16" aria-hidden="true"><path d="M3.5 1.5h6l3 3v10h-9zM6 8h4M6 11h4"/></svg>`;

/** Links to a key or a subfolder, under its name within `folder`. */
function entryLink(row, folder) {
  const name = row.prefix ?? keyText(row);
  // A key can have the same name as its folder.
  const relative = (name.startsWith(folder) && name.slice(folder.length)) || name;
  const [icon, to] = row.prefix ? [FOLDER_ICON, prefixHref(row, row.prefix)] : [KEY_ICON, keyHref(row)];
  return html`<a class="entry" href=${to}>${icon}<code>${shortName(relative)}</code></a>`;
}

const columnsIn = (folder) => [
  [words.key, (row) => html`${entryLink(row, folder)} ${row.session ? badge('moving', words.held[row.store]) : nothing}`, 'name entries'],
  [words.store, storeText],
  [words.size, (row) => (row.prefix ? words.folderSize(row.keys) : bytes(row.size)), 'number'],
  [words.modified, (row) => moment(row.modified_ms)],
];

function breadcrumbs({ store, ns: namespace, prefix = '' }) {
  const hrefOf = (folder) => here({ prefix: folder, after: '' });
  return html`<nav class="breadcrumbs" aria-label=${words.folders}>
    <span><a href=${href('configuration')}>${words.allKeys}</a></span>
    ${store || namespace ? html`<span><a href=${hrefOf('')}>${storeText({ store: store ?? 'nacos', namespace })}</a></span>` : nothing}
    ${prefix ? html`<span><code>${folderLinks(prefix, hrefOf)}</code></span>` : nothing}
  </nav>`;
}

function listView({ keys, folders = [], folder, next }, params) {
  const rows = [...folders, ...keys];
  const identify = (row) => row.path ?? `${row.store}/${row.namespace}:${row.prefix}`;
  const isFiltered = params.q || params.prefix || params.store || params.after;
  const empty = isFiltered ? html`${next ? words.noMatchYet : words.noMatch}` : html`${words.none} ${manualLink('KEYS.md')}`;
  return html`
    ${rows.length ? table(columnsIn(folder), rows, { key: identify, label: text.pages.configuration }) : html`<p class="quiet">${empty}</p>`}
    ${steps('after', params.after, next, text.next)}`;
}

/** Links that select a store. They also reset the namespace, the folder and the page, which belong to the previous store. */
const storeChoices = (current = '') =>
  [['', words.allStores], ...Object.entries(words.stores)].map(
    ([store, title]) => html`<a href=${here({ store, ns: '', prefix: '', after: '' })} aria-current=${store === current ? 'page' : nothing}>${title}</a>`,
  );

export const configuration = {
  title: () => text.pages.configuration,

  parts: ({ store, ns, prefix, q, after }) => ({
    list: atMostEvery(1_000, async () => {
      const wanted = q?.trim();
      const page = await read('/v1/keys', { store, namespace: ns, prefix, text: wanted, folders: !wanted, after, limit: PAGE });
      // The page keeps showing this response while the next folder loads, so it must know its own folder.
      return { ...page, folder: wanted || !prefix ? '' : prefix.slice(0, prefix.lastIndexOf('/') + 1) };
    }),
  }),

  view({ list }, params, me) {
    const { store, ns: namespace, prefix } = params;
    const needsWrite = { me, right: 'write', at: patternsFor(me, 'write')[0] };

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
      <section class="panel">${prefix || namespace ? breadcrumbs(params) : nothing} ${show(list, (page) => listView(page, params))}</section>`;
  },
};
