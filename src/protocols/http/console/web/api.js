// Requests to the node that serves this page. Each page asks for what it shows, and asks again when something has changed.

import { text } from './text.js';

const PATIENCE_MS = 10_000;
// A request is repeated for this long. That leaves time for another attempt after one that a hung node has never answered.
const RETRY_FOR_MS = 12_000;
const RETRY_PAUSE_MS_MIN = 200;
const RETRY_PAUSE_MS_MAX = 2_000;
// How often an idle stream gets a keep-alive, and after how much silence it is opened again.
const KEEP_ALIVE_MS = 1_500;
const SILENCE_MS_MAX = 4_000;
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

/** Makes one attempt at a request. Returns the response and its JSON, or throws if no node has responded in full. */
async function attempt(target, request) {
  const began = Date.now();
  const answer = await fetch(target, { ...request, signal: AbortSignal.timeout(PATIENCE_MS) });
  // The node may stop, or the time may be over, in the middle of an answer. Errors of a proxy may be no JSON.
  const content = await (answer.ok ? answer.json() : answer.json().catch(() => ({})));

  // A proxy's own error says nothing about the cluster, so it does not count as contact with a node.
  if (answer.ok || answer.headers.has('Roost-Node')) note(answer, began);
  else if (answer.status === 404 || answer.status >= 500) throw new Error(`a proxy responded with ${answer.status}`);
  return { answer, content };
}

/** Repeats a request until a node responds. The console's address may lead to another node each time. */
async function attemptUntilDeadline(target, request) {
  const deadline = Date.now() + RETRY_FOR_MS;
  for (let retries = 0; ; retries += 1) {
    const began = Date.now();
    try {
      return await attempt(target, request);
    } catch (error) {
      // One broken connection is not an outage. Neither is a failure while other requests are being answered.
      const isTimeout = error.name === 'TimeoutError';
      if (isTimeout || retries > 0) contact.failing ||= !(contact.at > began);

      const pauseMs = Math.min(RETRY_PAUSE_MS_MIN * 2 ** retries, RETRY_PAUSE_MS_MAX);
      if (Date.now() + pauseMs > deadline) {
        const cause = isTimeout ? text.tooSlow : text.unreachable;
        throw new Refused(0, { message: request.method === 'GET' ? cause : text.outcomeUnknown(cause) });
      }
      await new Promise((resolve) => setTimeout(resolve, pauseMs));
    }
  }
}

// Browsers offer `crypto.randomUUID` only over HTTPS.
const newIdempotencyKey = () => crypto.getRandomValues(new Uint32Array(4)).join('-');

/** Returns the response to a request and its JSON. Throws if the node has rejected the request. */
async function exchange(method, path, { params, body, more } = {}) {
  const kept = login.get();
  const request = { method, headers: headers(more), body };
  if (method !== 'GET') request.headers['Idempotency-Key'] = newIdempotencyKey();

  const { answer, content } = await attemptUntilDeadline(url(path, params), request);
  // Another tab may have lent its login since this was sent.
  if (answer.status === 401 && !more?.Authorization && login.get() && login.get() !== kept) {
    return exchange(method, path, { params, body, more });
  }
  if (!answer.ok && answer.status !== 304) throw new Refused(answer.status, content);
  return { answer, content };
}

const ask = async (method, path, options) => (await exchange(method, path, options)).content;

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

/** Returns a function that works like `read`, but downloads a response again only if it has changed. Browsers cache none. */
export function conditionalReader(path, params) {
  let last;
  return async () => {
    const known = last;
    const more = known?.etag ? { 'If-None-Match': known.etag } : {};
    const { answer, content } = await exchange('GET', path, { params: { consistency: 'stale', ...params }, more });
    if (answer.status === 304) return { ...known.content, zxid: Number(answer.headers.get('Roost-Zxid')) };

    last = { etag: answer.headers.get('ETag'), content };
    return content;
  };
}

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

    // A node that hangs does not close its stream. Behind a load balancer, a new stream can reach another node.
    let silence = setTimeout(() => ending.abort(), PATIENCE_MS);
    try {
      const options = { headers: headers({ 'Roost-Keep-Alive-Ms': KEEP_ALIVE_MS }), signal: ending.signal };
      const answer = await fetch(url('/v1/version/watch', { consistency: 'stale' }), options);
      // Refused logins are in the audit: this asks again only after the next login.
      if (answer.status === 401) await new Promise((resolve) => addEventListener('login', resolve, { once: true }));
      if (answer.ok) {
        contact.isStale = answer.headers.has('Roost-Stale');
        // The node may have restarted since it last reported an age.
        if (!answer.headers.has('Roost-Age-Ms')) contact.ageMs = undefined;
      }
      const reader = answer.ok ? answer.body.getReader() : undefined;
      for (let piece; reader && !(piece = await reader.read()).done; ) {
        clearTimeout(silence);
        if (answer.headers.has('Roost-Keep-Alive-Ms')) silence = setTimeout(() => ending.abort(), SILENCE_MS_MAX);

        const events = new TextDecoder().decode(piece.value);
        const isKeepAlive = /^[:\n]*$/.test(events);
        if (isKeepAlive) continue;

        const [, notice] = /.*event: (stale|current)\n/s.exec(events) ?? [];
        if (notice) contact.isStale = notice === 'stale';
        const [, zxid] = /.*"zxid":(\d+)}/s.exec(events) ?? [];
        changed(zxid && Number(zxid));
      }
    } catch {
      // The node has stopped, or the network is gone. The next request of the page says so.
    }
    clearTimeout(silence);
    document.removeEventListener('visibilitychange', hide);
    if (!document.hidden) {
      await new Promise((resolve) => setTimeout(resolve, 2_000));
      changed();
    }
  }
}
