// Requests to the node that serves this page. Each page asks for what it shows, and asks again when something has changed.

import { text } from './text.js';

const PATIENCE_MS = 10_000;
const LOGIN = 'roost-login';
// Pages are in `ui/`, the interface is beside it. A proxy may add a prefix.
const BASE = new URL('..', new URL('.', location.href));

/** What the latest answers say about the node: `node`, `ageMs`, `at` (when it answered), how far its clock is ahead,
 * and whether it has reported that its state is stale. */
export const contact = { node: undefined, ageMs: undefined, at: undefined, aheadMs: 0, failing: false, isStale: false };

/** Returns the node's time: ages do not depend on the clock of the browser. */
export const now = () => Date.now() + contact.aheadMs;

export class Refused extends Error {
  constructor(status, { code, message, retry_after_ms }) {
    super(message ?? text.unreachable);
    Object.assign(this, { status, code, retryAfterMs: retry_after_ms });
  }
}

// The tabs of the console share a login, without writing it to the disk.
const tabs = new BroadcastChannel(LOGIN);
let isBorrowing = false;

tabs.addEventListener('message', ({ data: { asks, lends, ends } }) => {
  if (asks && login.get()) tabs.postMessage({ lends: login.get() });
  if (lends && isBorrowing && lends !== login.get()) {
    login.keep(lends);
    dispatchEvent(new Event('lent'));
  }
  if (ends && login.get()) dispatchEvent(new Event('ended'));
});

export const login = {
  get: () => sessionStorage.getItem(LOGIN),
  forget: () => sessionStorage.removeItem(LOGIN),
  /** Forgets it in all tabs. */
  end() {
    login.forget();
    tabs.postMessage({ ends: true });
  },
  /** Asks the other tabs for a login that this one does not have. The event `lent` says that it has come. */
  borrow() {
    isBorrowing = true;
    tabs.postMessage({ asks: true });
  },
  keep(header) {
    isBorrowing = false;
    sessionStorage.setItem(LOGIN, header);
  },
  /** Returns the header for a name and a password, or for a token. */
  header({ name, password, token }) {
    if (token) return `Bearer ${token}`;
    const utf8 = new TextEncoder().encode(`${name}:${password}`);
    return `Basic ${btoa(String.fromCharCode(...utf8))}`;
  },
};

function headers(more = {}) {
  // With this header, a 401 does not open the login window of the browser. With this value, the node does not report the console as
  // a rejected client while nobody has logged in.
  const all = { 'X-Requested-With': 'roost-console', ...more };
  const kept = login.get();
  if (kept) all.Authorization ??= kept;
  return all;
}

/** Returns the query of a URL. Parameters that are undefined or empty are left out. */
export function query(params = {}) {
  const given = Object.entries(params).filter(([, value]) => value !== undefined && value !== '' && value !== false);
  return given.length ? `?${new URLSearchParams(given)}` : '';
}

const url = (path, params) => `${new URL(path.slice(1), BASE)}${query(params)}`;

/** Returns the path of a request about a znode: `kind` is `znodes`, `children`, `acl` or `watchers`. */
export const znodeUrl = (kind, path) => `/v1/${kind}${path.split('/').map(encodeURIComponent).join('/')}`;

async function ask(method, path, { params, body, more } = {}) {
  let answer, content;
  const [began, kept] = [Date.now(), login.get()];
  try {
    const signal = AbortSignal.timeout(PATIENCE_MS);
    answer = await fetch(url(path, params), { method, headers: headers(more), body, signal });
    // The node may stop, or the time may be over, in the middle of an answer. Errors of a proxy may be no JSON.
    content = await (answer.ok ? answer.json() : answer.json().catch(() => ({})));
  } catch (error) {
    // Others may have been answered since: then only this one takes long.
    contact.failing ||= !(contact.at > began);
    throw new Refused(0, { message: error.name === 'TimeoutError' ? text.tooSlow : text.unreachable });
  }
  note(answer, began);
  // Another tab may have lent its login since this was sent.
  if (answer.status === 401 && !more?.Authorization && login.get() && login.get() !== kept) {
    return ask(method, path, { params, body, more });
  }
  if (!answer.ok) throw new Refused(answer.status, content);
  return content;
}

function note(answer, began) {
  contact.failing = false;
  contact.at = Date.now();
  contact.node = answer.headers.get('Roost-Node') ?? contact.node;
  const age = answer.headers.get('Roost-Age-Ms');
  if (age !== null) contact.ageMs = Number(age);
  const date = Date.parse(answer.headers.get('Date') ?? '');
  // The header has whole seconds, and was written at some point during the request. A slow response is not clock skew.
  if (date && (date < began - 2_000 || date > Date.now() + 2_000)) contact.aheadMs = date - Date.now();
  else if (date) contact.aheadMs = 0;
}

/** Returns the JSON of an answer. */
export const get = (path, params) => ask('GET', path, { params });

/** Reads the state of this node, which answers at once and without a majority. */
export const read = (path, params) => get(path, { consistency: 'stale', ...params });

/** Sends a request that may change something, with a JSON body. */
export const send = (method, path, body, { params, more } = {}) =>
  ask(method, path, { params, more, body: body === undefined ? undefined : JSON.stringify(body) });

export const sendRaw = (method, path, body, { params, more } = {}) => ask(method, path, { params, more, body });

/** Searches until `limit` results are in these lists of the answers. The node examines only a part of its data for each request. */
export async function search(path, lists, { limit, ...params }, isNeeded = () => true) {
  const found = Object.fromEntries(lists.map((list) => [list, []]));
  do {
    const page = await read(path, { ...params, limit, after: found.next });
    for (const list of lists) found[list].push(...page[list]);
    found.next = page.next;
  } while (found.next && lists.flatMap((list) => found[list]).length < limit && isNeeded());
  return found;
}

/** Keeps the last answer of an expensive request for so long. */
export function seldom(ms, request) {
  let kept;
  return (isForced) => {
    if (isForced || !kept || Date.now() - kept.at > ms) {
      const [at, before] = [Date.now(), kept?.promise];
      const promise = request();
      kept = { at, promise };
      // The last good answer is better than none.
      promise.catch(() => kept?.promise === promise && (kept = before && { at, promise: before }));
    }
    return kept.promise;
  };
}

/** Calls back with the zxid after each change of the state, or without it. Hidden pages do not listen: browsers open few connections. */
export async function follow(changed) {
  for (;;) {
    if (document.hidden) {
      await new Promise((resolve) => document.addEventListener('visibilitychange', resolve, { once: true }));
      changed();
      continue;
    }
    const ending = new AbortController();
    const hide = () => document.hidden && ending.abort();
    document.addEventListener('visibilitychange', hide);
    try {
      const answer = await fetch(url('/v1/version/watch', { consistency: 'stale' }), { headers: headers(), signal: ending.signal });
      // Refused logins are in the audit: this asks again only after the next login.
      if (answer.status === 401) await new Promise((resolve) => addEventListener('login', resolve, { once: true }));
      if (answer.ok) {
        contact.isStale = answer.headers.has('Roost-Stale');
        // The node may have restarted since it last reported an age.
        if (!answer.headers.has('Roost-Age-Ms')) contact.ageMs = undefined;
      }
      const reader = answer.ok ? answer.body.getReader() : undefined;
      for (let piece; reader && !(piece = await reader.read()).done; ) {
        const events = new TextDecoder().decode(piece.value);
        const [, notice] = /.*event: (stale|current)\n/s.exec(events) ?? [];
        if (notice) contact.isStale = notice === 'stale';
        const [, zxid] = /.*"zxid":(\d+)}/s.exec(events) ?? [];
        changed(zxid && Number(zxid));
      }
    } catch {
      // The node has stopped, or the network is gone. The next request of the page says so.
    }
    document.removeEventListener('visibilitychange', hide);
    if (!document.hidden) {
      await new Promise((resolve) => setTimeout(resolve, 2_000));
      changed();
    }
  }
}
