// The frame of all pages: it finds the page that the address names, keeps its data up to date, and draws it.
//
// A page is `{title, parts, view, local}`: `parts(params)` returns functions that ask for its data, by name, and
// `view(data, params, me)` returns a template. `data` has `{value}` or `{error}` for each part that has been answered. The parameters in
// `local` only change the view. What only this browser knows, such as a selection, is in the module of the page.

import * as api from './api.js';
import { dialog, enterPage, toasts } from './actions.js';
import { audit } from './audit.js';
import { changes } from './changes.js';
import { configKey } from './config-key.js';
import { configuration } from './configuration.js';
import { headline } from './headline.js';
import { incidents } from './incidents.js';
import { instance } from './instance.js';
import { bindKeys, keepFocus, keysDialog } from './keys.js';
import { html, nothing, render } from './lib/lit-html.js';
import { atMostEvery, follow } from './load.js';
import { cluster, facts, nodes } from './nodes.js';
import { overview } from './overview.js';
import { badge, clock, go, href, linked, MANUAL, sentence } from './parts.js';
import { policies } from './policies.js';
import { palette } from './search.js';
import { service } from './service.js';
import { services } from './services.js';
import { session } from './session.js';
import { duration, text } from './text.js';
import { tree } from './tree.js';

const PAGES = { overview, services, service, instance, session, configuration, key: configKey, changes, nodes, tree, policies, audit };
// Ages grow, and samples come, also while nothing changes.
const IDLE_MS = 10_000;
const SEEN_MAX = 20;
// How long another tab may take to answer before the user is asked for a login.
const BORROW_MS = 300;

const state = { page: 'overview', params: {}, subject: '', question: '', data: {}, me: undefined, mustLogIn: false };
let loading;

// What the headline needs, on every page. Refused requests are in the audit, so users who may not know the nodes do not ask.
const OF_HEADLINE = {
  cluster: atMostEvery(5_000, () => cluster()),
  incidents: atMostEvery(5_000, () => incidents()),
  nodes: atMostEvery(5_000, () => (state.me?.may.includes('read') ? facts() : undefined)),
};

/** Finds the page that the address names, and asks for its data. */
function navigate() {
  const page = location.pathname.split('/').pop() || 'overview';
  const params = Object.fromEntries(new URLSearchParams(location.search));
  const asked = Object.entries(params).filter(([name]) => !PAGES[page]?.local?.includes(name));
  const question = JSON.stringify([page, ...asked]);
  if (question === state.question) {
    state.params = params;
    remember(location.href, state.data);
    return draw();
  }
  // Another filter or tab: what is shown stays until the new data have come.
  const subject = JSON.stringify([page, params.name, params.ns, params.path, params.id, page === 'key' && params.store]);
  const before = subject === state.subject ? state.data : {};
  const { cluster, incidents, nodes } = state.data;
  const data = { ...(seen.get(location.href) ?? before), cluster, incidents, nodes };
  Object.assign(state, { page, params, subject, question, data });
  enterPage(subject);
  remember(location.href, data);
  loading?.stop();
  const parts = PAGES[page]?.parts(params);
  // The page's own parts come first.
  loading = follow({ ...parts, ...OF_HEADLINE, ...parts }, (name, result) => arrived(data, name, result));
  draw();
  // On a phone, not all links to the pages fit on the screen.
  const [links, link] = ['header nav', 'header nav [aria-current]'].map((it) => document.querySelector(it));
  if (link) links.scrollLeft = link.offsetLeft - links.offsetLeft - (links.clientWidth - link.offsetWidth) / 2;
}

// What each address has shown lately: who goes back sees it at once, at the same place.
const seen = new Map();

function remember(address, data) {
  seen.delete(address);
  seen.set(address, data);
  if (seen.size > SEEN_MAX) seen.delete(seen.keys().next().value);
}

function arrived(data, name, result) {
  const { status } = result.error ?? {};
  if (status === 401) return logInAgain();
  // What was known last is better than no answer. The header says how old it is.
  const isTemporary = status === 0 || status === 429 || status >= 500;
  if (!isTemporary || data[name]?.value === undefined) data[name] = result;
  drawSoon();
}

let borrowing;

/** Asks for the login of another tab, so that a link that opens in a new tab asks nobody again. Without an answer, asks the user. */
function logInAgain() {
  // All parts of a page are refused at the same time.
  if (borrowing) return;
  loading?.stop();
  api.login.borrow();
  borrowing = setTimeout(askForLogin, BORROW_MS);
}

// The form may have appeared meanwhile.
addEventListener('lent', () => {
  clearTimeout(borrowing);
  borrowing = undefined;
  Object.assign(state, { mustLogIn: false, question: '' });
  dispatchEvent(new Event('login'));
  whoAmI();
  navigate();
});

function askForLogin() {
  borrowing = undefined;
  loading?.stop();
  Object.assign(state, { mustLogIn: true, question: '', me: undefined });
  drawSoon();
}

async function whoAmI() {
  try {
    state.me = await api.get('/v1/whoami');
    refresh({ only: ['nodes'], isUrgent: true });
  } catch (error) {
    if (error.status === 401) return logInAgain();
  }
  drawSoon();
}

function followLink(event) {
  const link = event.target.closest?.('a[href]');
  const isPlain = event.button === 0 && !event.ctrlKey && !event.metaKey && !event.shiftKey && !event.altKey;
  if (!link || !isPlain || link.hash || link.hasAttribute('download')) return;
  const folder = new URL('.', location.href).href;
  if (!link.href.startsWith(folder)) return;
  event.preventDefault();
  const isSamePage = new URL(link.href).pathname === location.pathname;
  go(link.href);
  if (isSamePage) return;
  scrollTo(0, 0);
  // People who use a screen reader or the keyboard hear the title, and go on in the new page.
  const title = document.querySelector('main h1');
  title.tabIndex = -1;
  title.focus({ preventScroll: true });
}

async function logIn(event) {
  event.preventDefault();
  const form = event.target;
  const before = api.login.get();
  api.login.keep(api.login.header(Object.fromEntries(new FormData(form))));
  try {
    state.me = await api.get('/v1/whoami');
    // A request that was rejected just before must not bring the form back.
    clearTimeout(borrowing);
    borrowing = undefined;
    Object.assign(state, { mustLogIn: false, askLogin: false, question: '', loginError: undefined });
    form.reset();
    dispatchEvent(new Event('login'));
    navigate();
  } catch (error) {
    if (before) api.login.keep(before);
    else api.login.forget();
    state.loginError = error.message;
    draw();
  }
}

function logOut() {
  api.login.end();
  Object.assign(state, { me: undefined, question: '', data: {}, askLogin: false });
  seen.clear();
  dispatchEvent(new Event('logout'));
  whoAmI();
  navigate();
}

const loginForm = () => html`
  <form class="login panel" @submit=${logIn}>
    <h1>${text.login.title}</h1>
    ${state.mustLogIn ? html`<p>${text.login.why}</p>` : nothing}
    <label>${text.login.name} <input name="name" autocomplete="username" ?autofocus=${state.mustLogIn}></label>
    <label>${text.login.password} <input name="password" type="password" autocomplete="current-password"></label>
    <label>${text.login.token} <input name="token" type="password" autocomplete="off"></label>
    ${state.loginError ? html`<p role="alert" class="error">${text.login.failed(state.loginError)}</p>` : nothing}
    <button class="main">${text.login.send}</button>
    <p class="quiet">${text.login.kept}</p>
  </form>`;

/** How old the page is. It is always visible, because old data look like new ones. */
function freshness() {
  const { node, ageMs, at, failing, isStale } = api.contact;
  if (at === undefined) return nothing;
  const age = Date.now() - at + (ageMs ?? 0);
  if (failing) return html`<span class="fresh lost">${text.status.silent(duration(Date.now() - at))}</span>`;
  // A node that has had no quorum since it started does not know the age of its state.
  if (isStale) return html`<span class="fresh lost">${text.status.stale(node, ageMs === undefined ? undefined : duration(age))}</span>`;
  return html`<span class="fresh">${text.status.fresh(node, duration(age))}</span>`;
}

/** The headline on all pages but the first, which begins with it, and what to know about the age of the page. */
function status() {
  const { node, failing } = api.contact;
  if (state.mustLogIn || (state.page === 'overview' && !failing)) return nothing;
  const { mark = 'unknown', what, known } = headline(state.data, state.me);
  const { members = [], obstacle } = state.data.cluster?.value ?? {};
  const others = failing ? members.filter((member) => String(member.node) !== String(node)) : [];
  return html`<div class="banner ${mark}">
    <a href=${href('overview')}>${badge(mark, what)}</a>
    ${failing ? text.status.lost : html`${linked(sentence(obstacle))} ${known ? text.status.outdated : nothing}`}
    ${others.length ? text.status.elsewhere : nothing}
    ${others.map((member) => html` <a href="${location.protocol}//${member.http_addr}/ui/">${member.node}</a>`)}
  </div>`;
}

function content() {
  const page = PAGES[state.page];
  if (state.mustLogIn || state.askLogin) return loginForm();
  return page ? page.view(state.data, state.params, state.me) : html`<h1>${text.noPage}</h1>`;
}

const who = () => {
  const askLogin = () => {
    state.askLogin = true;
    draw();
    document.querySelector('.login input').focus();
  };
  if (state.me?.user || state.me?.superuser) {
    return html`<span class="user">${state.me.name}</span> <button class="plain" @click=${logOut}>${text.login.out}</button>`;
  }
  return state.mustLogIn || !state.me ? nothing : html`<button class="plain" @click=${askLogin}>${text.login.title}</button>`;
};

// Their lists show only the span of time that somebody has marked, also on the way from one to the other.
const HAS_SPAN = ['overview', 'changes', 'audit'];

const LISTED_UNDER = { service: 'services', instance: 'services', key: 'configuration' };

const navigation = ({ from, to } = state.params) => html`
  <nav aria-label=${text.navigation.console}>
    ${Object.entries(text.pages).map(([page, title]) => {
      const isHere = page === (LISTED_UNDER[state.page] ?? state.page);
      return html`<a href=${href(page, HAS_SPAN.includes(page) ? { from, to } : {})} aria-current=${isHere ? 'page' : nothing}>${title}</a>`;
    })}
    <a href=${MANUAL}>${text.manual}</a>
  </nav>`;

const shell = () => html`
  <a class="skip" href="#content">${text.skip}</a>
  <header>
    <a class="brand" href=${href('overview')}><svg viewBox="0 0 32 32" aria-hidden="true"><path d="M9 13c0-5 4-8 8-8 3.5 0 5.6 1.7 6.3 4L28 11l-4.6 1.6C23 18.5 18.5 23 12 23L3 26c3.5-3 6-7 6-13z"/><circle cx="19" cy="9.5" r="1.4"/><path class="perch" d="M3 28.5h26"/></svg>${text.product}</a>
    ${navigation()} ${palette(state.me)}
    <div class="aside">
      ${freshness()}
      <select aria-label=${text.status.zone} @change=${(event) => clock.choose(event.target.value)}>
        ${Object.entries(text.status.zones).map(([zone, name]) => html`<option value=${zone} ?selected=${zone === clock.zone()}>${name}</option>`)}
      </select>
      ${who()}
    </div>
  </header>
  <div role="status">${status()}</div>
  <main id="content" tabindex="-1" class=${api.contact.failing ? 'old' : nothing}>${content()}</main>
  ${dialog()} ${keysDialog()} ${toasts()}`;

const root = document.createElement('div');
root.id = 'app';

function draw() {
  const title = PAGES[state.page]?.title(state.params) ?? text.noPage;
  const { mark, what } = headline(state.data, state.me);
  document.title = [...(['bad', 'warn'].includes(mark) ? [what] : []), title, text.product].join(' · ');
  keepFocus(() => render(shell(), root));
}

let drawing;

/** Draws once for answers that come together. */
function drawSoon() {
  drawing ??= setTimeout(() => {
    drawing = undefined;
    draw();
  }, 20);
}

const refresh = (options) => state.mustLogIn || loading?.refresh(options);

addEventListener('popstate', navigate);
addEventListener('navigate', () => {
  state.askLogin = false;
  navigate();
});
addEventListener('redraw', draw);
addEventListener('reload', () => refresh({ isUrgent: true }));
// Somebody has logged out in another tab.
addEventListener('ended', logOut);
document.addEventListener('click', followLink);
bindKeys();
document.body.replaceChildren(root);
navigate();
whoAmI();
api.follow((zxid) => refresh({ zxid }));
setInterval(() => (document.hidden ? undefined : draw()), 1_000);
// The title of a hidden tab stays true.
setInterval(() => refresh({ only: document.hidden ? Object.keys(OF_HEADLINE) : undefined }), IDLE_MS);
