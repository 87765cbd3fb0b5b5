// The keys of the console. They do nothing in fields and windows, and can be switched off.

import { go, href, redraw } from './parts.js';
import { html } from './lib/lit-html.js';
import { text } from './text.js';

const OFF = 'roost-keys-off';
const PAGES = { o: 'overview', s: 'services', k: 'configuration', c: 'changes', n: 'nodes', t: 'tree', p: 'policies', a: 'audit' };

let isGoing = false;

export function bindKeys() {
  addEventListener('keydown', (event) => {
    const isSearch = event.key === 'k' && (event.ctrlKey || event.metaKey);
    const isInField = event.target.closest?.('input, textarea, select, dialog');
    if (isSearch || (event.key === '/' && !isInField && !isOff())) {
      event.preventDefault();
      document.querySelector('#search').focus();
    } else if (!isInField && !isOff() && !event.ctrlKey && !event.metaKey && !event.altKey) {
      press(event);
    }
  });
}

const isOff = () => localStorage.getItem(OFF) === 'yes';

function press(event) {
  const rows = [...document.querySelectorAll('main .incidents summary, main tbody tr')];
  const at = rows.indexOf(document.activeElement?.closest('summary, tr'));
  const focus = (row) => {
    // A browser can focus incidents by itself, and opens them with Enter.
    if (row?.matches('tr')) row.tabIndex = -1;
    row?.focus();
  };
  const wasGoing = isGoing;
  isGoing = false;
  if (wasGoing && PAGES[event.key]) return go(href(PAGES[event.key]));
  const actions = {
    g: () => (isGoing = true),
    j: () => focus(rows[at + 1]),
    k: () => focus(rows[Math.max(at - 1, 0)]),
    x: () => rows[at]?.querySelector('input[type=checkbox]')?.click(),
    Enter: () => event.target === rows[at] && rows[at].matches('tr') && rows[at].querySelector('a')?.click(),
    '?': () => document.querySelector('#keys').showModal(),
  };
  actions[event.key]?.();
}

const CONTROLS = 'a[href], button:enabled, input:enabled, select:enabled, summary';

// Where the focus was last in the page itself: each element around it, with its position there, from the inside to `main`.
let place = [];

/** Draws the page. If that takes away what has the focus, the keyboard goes on with what is now at its place. */
export function keepFocus(draw) {
  const focused = document.activeElement;
  if (focused.closest('main')) {
    place = [];
    for (let it = focused; !it.matches('main'); it = it.parentElement) place.push([it.parentElement, [...it.parentElement.children].indexOf(it)]);
  }
  draw();
  if (document.activeElement === focused && !focused.disabled) return;
  if (focused.isConnected && !focused.disabled) focused.focus({ preventScroll: true });
  else returnFocus();
}

function returnFocus() {
  const [around, at] = place.find(([it]) => it.isConnected && (it.matches('main') || it.querySelector(CONTROLS))) ?? [];
  if (!around) return;
  const [before, after] = [[...around.children].slice(0, at).reverse(), [...around.children].slice(at)];
  const controls = [...after, ...before].map((it) => (it.matches(CONTROLS) ? it : it.querySelector(CONTROLS)));
  // Another page, or another part of it, begins at its top.
  (around.matches('main') ? around : controls.find(Boolean)).focus({ preventScroll: true });
}

// A window gives the focus back to its button, which may be gone.
addEventListener('close', () => document.activeElement === document.body && returnFocus(), true);

const toggle = (event) => {
  localStorage.setItem(OFF, event.target.checked ? 'no' : 'yes');
  redraw();
};

export const keysDialog = () => html`
  <dialog id="keys" aria-labelledby="keys-title">
    <h2 id="keys-title">${text.keys.title}</h2>
    <dl>${text.keys.list.map(([key, does]) => html`<dt>${key}</dt><dd>${does}</dd>`)}</dl>
    <label class="check"><input type="checkbox" .checked=${!isOff()} @change=${toggle}> ${text.keys.on}</label>
    <form method="dialog"><button>${text.close}</button></form>
  </dialog>`;
