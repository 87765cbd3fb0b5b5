// The field at the top: it finds services, instances, hosts, sessions, keys, znodes and pages, and understands `drain 10.0.3.5`.

import { start } from './actions.js';
import { search } from './api.js';
import { keyHref, keyOrFolderHref, storeText } from './config-names.js';
import { html, nothing } from './lib/lit-html.js';
import { fullName, go, href, instanceHref, redraw, serviceHref } from './parts.js';
import { keyText, parseKeyName } from './stored-keys.js';
import { text } from './text.js';
import { deregisterGroup, drainGroup, groupName, takeOutGroup } from './traffic.js';

const WAIT_MS = 120;
const RESULTS_MAX = 8;

let [words, results, chosen, timer, user] = ['', undefined, 0, undefined, undefined];

function close() {
  [words, results, chosen] = ['', undefined, 0];
  redraw();
}

// An IPv4 address may have a port.
const IP = /^(\d+\.){3}\d+(:\d+)?$|^[0-9a-f]*:[0-9a-f]*:[0-9a-f:]*$/i;

/** Returns the group of instances that these words name, if they name one: `{ip}`, or `{selector}` for `zone=b`. */
export function groupOf(wanted) {
  if (IP.test(wanted)) return { ip: wanted };
  const pairs = wanted.split(/\s+/).map((word) => /^([^=]+)=(.+)$/.exec(word)?.slice(1));
  return pairs.every(Boolean) ? { selector: Object.fromEntries(pairs) } : undefined;
}

/** What can be done with a group of instances, by the words for it. */
const COMMANDS = [
  [/^drain\s+/i, text.actions.drain, drainGroup],
  [/^(?:take\s+)?out\s+/i, text.actions.out, takeOutGroup],
  [/^deregister\s+/i, text.actions.deregister, deregisterGroup],
];

/** Returns what the words alone lead to: an action, a key, a znode, a session, or a page. */
function places(wanted) {
  const found = [];
  for (const [pattern, { title }, action] of COMMANDS) {
    const group = pattern.test(wanted) && groupOf(wanted.replace(pattern, ''));
    if (group) found.push({ kind: text.search.action, name: title(groupName(group)), run: () => start(action(group, user)) });
  }
  const key = parseKeyName(wanted);
  if (key) found.push({ kind: text.search.key, name: wanted, to: keyOrFolderHref(key) });
  if (wanted.startsWith('/')) found.push({ kind: text.search.path, name: wanted, to: href('tree', { path: wanted }) });
  if (/^0x[0-9a-f]{16}$/.test(wanted)) found.push({ kind: text.search.session, name: wanted, to: href('session', { id: wanted }) });
  for (const [page, title] of Object.entries(text.pages)) {
    if (title.toLowerCase().startsWith(wanted.toLowerCase())) found.push({ kind: text.search.page, name: title, to: href(page) });
  }
  return found;
}

/** Returns the first services and instances that contain all words. */
export const find = (wanted, limit, isNeeded) => search('/v1/search', ['services', 'instances'], { text: wanted, limit }, isNeeded);

async function show() {
  const wanted = words.trim();
  if (!wanted) return close();
  const isNeeded = () => wanted === words.trim();
  const [answer, stored] = await Promise.all([
    find(wanted, RESULTS_MAX, isNeeded).catch(() => ({ services: [], instances: [] })),
    search('/v1/keys', ['keys'], { text: wanted, limit: RESULTS_MAX }, isNeeded).catch(() => ({ keys: [] })),
  ]);
  if (!isNeeded()) return;
  const services = answer.services.map(({ name, namespace }) => ({
    kind: text.search.service,
    name: fullName(namespace, name),
    to: serviceHref(name, namespace),
  }));
  const instances = answer.instances.map((one) => ({
    kind: text.search.instance,
    name: `${one.host}:${one.port}`,
    more: fullName(one.namespace, one.service),
    to: instanceHref(one.service, one.namespace, one.path),
  }));
  // A key also matches by its value, but its name is the more likely target.
  const isNamed = (key) => keyText(key).toLowerCase().includes(wanted.toLowerCase());
  const keys = stored.keys
    .sort((one, other) => isNamed(other) - isNamed(one))
    .map((key) => ({ kind: text.search.key, name: keyText(key), more: storeText(key), to: keyHref(key) }));
  const group = groupOf(wanted);
  const all = { kind: text.search.instances, name: group?.ip ? text.search.onHost(wanted) : text.search.all(wanted), to: href('services', { q: wanted }) };
  // A word that only one instance has means that instance. Of a group, others may be lost.
  const isOne = instances.length === 1 && !group?.selector;
  const found = isOne ? [...instances, ...(group ? [all] : [])] : [...(group || instances.length ? [all] : []), ...instances];
  results = [...places(wanted), ...services, ...found, ...keys];
  chosen = Math.min(chosen, Math.max(results.length - 1, 0));
  redraw();
}

function type(event) {
  words = event.target.value;
  chosen = 0;
  clearTimeout(timer);
  timer = setTimeout(show, WAIT_MS);
}

async function press(event) {
  const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
  if (step && results?.length) {
    event.preventDefault();
    chosen = (chosen + step + results.length) % results.length;
    redraw();
  } else if (event.key === 'Enter' && words.trim()) {
    clearTimeout(timer);
    const field = event.target;
    await show();
    const { run, to = href('services', { q: words.trim() }) } = results?.[chosen] ?? {};
    close();
    field.blur();
    if (run) run();
    else go(to);
  } else if (event.key === 'Escape') {
    close();
    event.target.blur();
  }
}

const result = ({ kind, name, more, to, run }, at) => {
  const click = (event) => {
    close();
    if (!run) return;
    event.preventDefault();
    run();
  };
  return html`<li role="option" id="result-${at}" aria-selected=${at === chosen}>
    <a href=${to ?? '#'} tabindex="-1" @click=${click}><span class="name">${name}</span> <span class="quiet">${more ?? ''}</span><small>${kind}</small></a>
  </li>`;
};

export function palette(me) {
  user = me;
  return html`<div class="search" role="search">
    <input id="search" type="search" role="combobox" autocomplete="off" spellcheck="false" aria-expanded=${results !== undefined}
      aria-controls="results" aria-activedescendant=${results?.length ? `result-${chosen}` : nothing} placeholder=${text.search.label}
      aria-label=${text.search.label} .value=${words} @input=${type} @keydown=${press} @blur=${() => setTimeout(close, 200)}>
    <kbd aria-hidden="true">/</kbd>
    ${results
      ? html`<ul id="results" role="listbox" aria-label=${text.search.label}>
          ${results.length ? results.map(result) : html`<li class="quiet" role="option" aria-disabled="true">${text.search.nothing}</li>`}
        </ul>`
      : nothing}
  </div>`;
}
