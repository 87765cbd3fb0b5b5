// The page of one configuration key: its value, its lock, its watchers and its recent versions.

import { read, znodeUrl } from './api.js';
import { button } from './actions.js';
import { createKey, deleteKey, editKey, restoreKey, uploadKey } from './config-actions.js';
import { folderLinks, nameIn, prefixHref, storeText } from './config-names.js';
import { diffView } from './diff.js';
import { html, nothing } from './lib/lit-html.js';
import { repeat } from './lib/directives/repeat.js';
import { atMostEvery } from './load.js';
import { badge, href, instead, moment, redraw, shortName, show } from './parts.js';
import { keyText } from './stored-keys.js';
import { bytes, plainName, text } from './text.js';
import { bytesFrom, editableText, isSame, valueView } from './values.js';

const words = text.configuration;
const VERSIONS = 20;
const WATCHERS_SHOWN = 50;

// The versions whose changes are shown. Only these are compared, because the page is drawn every second.
const expanded = new WeakSet();

/** Adds the decoded value to a key, once per response rather than once per drawing. */
function withBytes(key) {
  const value = bytesFrom(key.value);
  return { ...key, bytes: value, isBinary: editableText(value) === undefined };
}

/** Turns a key's edits into its versions, newest first. Versions that are already `known` keep their objects. */
function versionsOf({ edits, since_ms: sinceMs }, known) {
  const decode = (value) => (value ? bytesFrom(value) : undefined);
  const all = edits.map((edit) => ({ ...edit, bytes: decode(edit.value), before: decode(edit.previous) }));

  // The oldest edit also reveals the value that it has replaced.
  const first = all.at(-1)?.before;
  if (first) all.push({ zxid: 0, bytes: first });

  const reuse = (version) => known.find((other) => other.zxid === version.zxid && isSame(other.bytes, version.bytes)) ?? version;
  return { versions: all.map(reuse), sinceMs };
}

/** The key's name, in which each folder links to the list of its keys. */
const heading = (name) => (name.key_encoding ? shortName(keyText(name)) : folderLinks(name.key, (folder) => prefixHref(name, folder)));

const sessionLink = (id, label = id) => html`<a href=${href('session', { id })}><code>${label}</code></a>`;

function lockView({ store, session, lock }) {
  if (!lock) return session ? html`<p>${words.leased} ${sessionLink(session)}</p>` : html`<p class="quiet">${words.notHeld}</p>`;

  const isHolder = lock.session === session;
  return html`
    <p>${badge(isHolder ? 'moving' : 'off', isHolder ? words.holds : words.waits)}</p>
    <p>${words.holder[store]} ${sessionLink(lock.session, lock.id)} ${words.holderDetails(lock.name, lock.host)}</p>
    ${lock.waiting ? html`<p>${words.waiting(lock.waiting)}</p>` : nothing}`;
}

function watchersView({ data: watchers, more, unknown }) {
  const client = ({ node, session, address }) => html`<li>
    ${session ? sessionLink(session) : (address ?? text.service.stream)} <small class="quiet">${text.nodes.node} ${node}</small>
  </li>`;
  return html`
    <p class=${watchers.length ? nothing : 'quiet'}>${words.watchedBy(watchers.length, more)}</p>
    <ul>${watchers.slice(0, WATCHERS_SHOWN).map(client)}</ul>
    ${unknown.length ? html`<p>${badge('unknown', text.service.unknownNodes(unknown.join(', ')))}</p>` : nothing}`;
}

function detailsView(key) {
  const rows = [
    [words.modified, moment(key.modified_ms)],
    [words.revision, String(key.revision)],
    [words.size, bytes(key.size)],
    [words.flags, key.flags],
    [words.format, key.format],
    [words.znode, html`<a href=${href('tree', { path: key.path })}>${words.toTree}</a>`],
  ];
  return html`<dl class="stat">${rows.filter(([, value]) => value).map(([title, value]) => html`<dt>${title}</dt><dd>${value}</dd>`)}</dl>`;
}

function versionsView({ versions, sinceMs }, name, key, mayWrite) {
  const toggle = (version) => {
    if (!expanded.delete(version)) expanded.add(version);
    redraw();
  };

  const item = (version, position) => {
    const { op, by, reason, at_ms: atMs } = version;
    const isCurrent = position === 0 && key && isSame(version.bytes, key.bytes);
    const restore = () => button(words.restore, () => restoreKey(name, key, version.bytes), { ...mayWrite, isPlain: true });
    return html`<li>
      <p>
        <span>${op ? html`${words.edits[op]} <b>${plainName(by)}</b> ${reason ? html`<q>${reason}</q>` : nothing}` : words.earlier}</span>
        ${atMs ? moment(atMs) : nothing}
        <button type="button" class="plain" aria-expanded=${expanded.has(version)} @click=${() => toggle(version)}>${words.showChanges}</button>
        ${isCurrent ? badge('good', words.current) : version.bytes ? restore() : nothing}
      </p>
      ${expanded.has(version) ? (version.diff ??= diffView(version.before, version.bytes)) : nothing}
    </li>`;
  };

  if (!versions.length && key?.store === 'etcd' && key.session) return html`<p class="quiet">${words.leasedVersions}</p>`;
  if (!versions.length) return html`<p class="quiet">${words.noVersions} ${sinceMs ? moment(sinceMs) : nothing}</p>`;
  return html`<ol class="key-versions">${repeat(versions, (version) => version.zxid, item)}</ol>`;
}

export const configKey = {
  title: (params) => keyText(nameIn(params)),

  local: ['as'],

  parts(params) {
    const name = nameIn(params);
    // A deleted key still has versions, so its path must not come from the key itself.
    let location;
    const locate = async () => (location ??= await read('/v1/key/path', { ...name, consistency: undefined }));
    let known = [];

    return {
      key: async () => withBytes(await read('/v1/key', name)),
      location: locate,
      watchers: atMostEvery(3_000, async () => read(znodeUrl('watchers', (await locate()).path))),
      history: atMostEvery(1_000, async () => {
        const history = versionsOf(await read('/v1/edits', { path: (await locate()).path, limit: VERSIONS, consistency: undefined }), known);
        known = history.versions;
        return history;
      }),
    };
  },

  view({ key: found, location, watchers, history }, params, me) {
    const name = nameIn(params);
    const key = found?.value;
    const isMissing = found?.error?.code === 'no_node';
    const mayWrite = { me, right: 'write', at: location?.value?.path ?? key?.path };
    const upload = button(words.upload, () => uploadKey(name, key), mayWrite);

    const actions = () => html`${upload} ${button(words.delete, () => deleteKey(key), mayWrite)}
      ${button(words.edit, () => editKey(key), { ...mayWrite, isMain: true, isOff: key.isBinary })}`;
    const create = () => html`${upload} ${button(words.create, () => createKey(name), { ...mayWrite, isMain: true, isOff: name.key_encoding })}`;
    const value = () => html`
      ${valueView(key.bytes, { fileName: keyText(name).split('/').pop() || 'value', as: params.as, preferred: 'text' })}
      ${key.isBinary ? html`<p class="quiet">${words.binary}</p>` : nothing}`;

    return html`
      <h1 class="path">${heading(name)}</h1>
      <div class="tools">
        <a href=${prefixHref(name)}>${storeText(name)}</a>
        <div class="actions">${key ? actions() : isMissing ? create() : nothing}</div>
      </div>
      <div class=${key ? 'columns key-page' : nothing}>
        <div>
          <section class="panel">
            <h2>${words.value}</h2>
            ${key ? value() : isMissing ? html`<p>${badge('off', words.missing)}</p>` : instead(found)}
          </section>
          <section class="panel">
            <h2>${words.versions}</h2>
            ${key || isMissing ? show(history, (all) => versionsView(all, name, key, mayWrite)) : instead(found)}
          </section>
        </div>
        ${key
          ? html`<section class="panel">
              <h2>${words.details}</h2>
              ${detailsView(key)}
              ${key.store === 'nacos' ? nothing : html`<h2>${words.lock}</h2>${lockView(key)}`}
              <h2>${words.watchers}</h2>
              ${show(watchers, watchersView)}
            </section>`
          : nothing}
      </div>`;
  },
};
