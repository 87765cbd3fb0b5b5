// The dialogs that change configuration keys. Every write names the revision that the user has reviewed, so none overwrites a change unseen.

import { get, send, sendRaw } from './api.js';
import { keyHref, nameOf } from './config-names.js';
import { diffView, forTextField, withLineEndings } from './diff.js';
import { html, nothing } from './lib/lit-html.js';
import { badge, go, shortName } from './parts.js';
import { keyText } from './stored-keys.js';
import { guessFormat, syntaxError } from './syntax.js';
import { text } from './text.js';
import { base64Of } from './undo.js';
import { bytesFrom, editableText, isSame } from './values.js';

const words = text.configuration;
const CHECKED_FORMATS = ['json', 'yaml'];

const reasonField = { label: words.reason, hint: text.actions.reasonHint };
const formatField = (value, options) => ({ label: words.checkAs, kind: 'choice', value, options: options.map((name) => [name, words.formats[name]]) });
const storeField = (value = 'consul') => ({ label: words.store, kind: 'choice', value, options: Object.entries(words.stores) });
const namespaceField = (value) => ({ label: words.namespace, value, hint: 'public', isShown: ({ store }) => store === 'nacos' });

const valueOf = (key) => key && bytesFrom(key.value);
const encode = (source) => new TextEncoder().encode(source);
const nameFrom = ({ store, namespace, key }) => ({ store, key, namespace: store === 'nacos' ? namespace : '' });

/** Returns the latest state of a key, or undefined if it does not exist. */
const latest = (name) =>
  get('/v1/key', name).catch((error) => {
    if (error.code !== 'no_node') throw error;
  });

/** Throws if `source` is invalid in `format`. Otherwise returns the lines that say so. */
async function validate(source, format) {
  const error = await syntaxError(source, format);
  if (error) throw Object.assign(new Error(words.invalid(words.formats[format], error.message)), { line: error.line });
  return CHECKED_FORMATS.includes(format) ? [badge('good', words.valid(words.formats[format]))] : [];
}

/** Makes the dialog check again if a write has failed because of a concurrent change. */
function reviewConflict(error) {
  throw Object.assign(error, { needsReview: error.code === 'bad_version' || error.code === 'no_node' });
}

/** Writes `bytes` over `replaced`, which is undefined for a new key. Returns the notification with its undo. */
async function save(name, bytes, replaced, params) {
  const conditional = { ...name, ...params, revision: replaced?.revision ?? 0 };
  const { revision } = await sendRaw('PUT', '/v1/key', bytes, { params: conditional }).catch(reviewConflict);

  const back = { path: '/v1/key', params: { ...name, revision } };
  const request = replaced ? { ...back, method: 'PUT', base64: base64Of(valueOf(replaced)) } : { ...back, method: 'DELETE' };
  return { done: words.saved(keyText(name)), undo: { requests: [request] } };
}

/**
 * Builds a dialog that replaces the value of the key `name`. `opened` is the key as the page shows it, or undefined if it does not exist.
 * `propose(values)` returns the new value as `{bytes, lines}`, or nothing while the dialog is incomplete.
 */
function replacing(name, opened, propose, dialog) {
  let reviewed;
  return {
    ...dialog,
    fields: { ...dialog.fields, reason: reasonField },
    isWide: true,
    mustReview: true,
    typeLabel: words.typeToConfirm,

    async check(values) {
      const [proposal, current] = await Promise.all([propose(values), latest(name)]);
      if (!proposal) return undefined;

      const { bytes, lines = [] } = proposal;
      const hasConflict = !isSame(valueOf(opened), valueOf(current));
      const conflict = html`<p role="alert">${badge('warn', current ? words.changedMeanwhile : words.deletedMeanwhile)}</p>
        ${current ? diffView(valueOf(opened), valueOf(current)) : nothing}`;
      const view = html`${hasConflict ? conflict : nothing}
        <h3>${hasConflict ? words.yourOverwrite : words.yourChange}</h3>
        ${diffView(valueOf(current), bytes)}`;

      return {
        lines: current?.session ? [...lines, words.staysHeld] : lines,
        view,
        mustType: hasConflict ? words.overwrite : undefined,
        isPointless: isSame(valueOf(current), bytes),
        // Only the check whose result the dialog shows may decide what is saved.
        accept: () => (reviewed = { bytes, current }),
      };
    },

    run: ({ reason }) => save(name, reviewed.bytes, reviewed.current, { reason }),
  };
}

export function editKey(key) {
  const original = editableText(valueOf(key));
  const format = CHECKED_FORMATS.includes(key.format) ? key.format : guessFormat(key.key, original);
  const propose = async (values) => ({
    bytes: encode(withLineEndings(values.value, original)),
    lines: await validate(values.value, values.format),
  });

  return replacing(nameOf(key), key, propose, {
    title: words.editTitle(keyText(key)),
    send: words.save,
    fields: {
      value: { label: words.value, kind: 'text', value: forTextField(original), format: (values) => values.format },
      format: formatField(format, ['text', ...CHECKED_FORMATS]),
    },
  });
}

export function uploadKey(name, key) {
  async function propose({ file }) {
    if (!file) return undefined;
    const bytes = new Uint8Array(await file.arrayBuffer());
    return { bytes };
  }

  const fields = { file: { label: words.file, kind: 'file' } };
  return replacing(name, key, propose, { title: words.uploadTitle(keyText(name)), send: words.save, fields });
}

export const restoreKey = (name, key, bytes) =>
  replacing(name, key, () => ({ bytes }), { title: words.restoreTitle(keyText(name)), send: words.restoreSend, fields: {} });

export function createKey({ store, namespace, key }) {
  const formatOf = (values) => (values.format === 'auto' ? guessFormat(values.key, values.value) : values.format);
  return {
    title: words.createTitle,
    send: words.createSend,
    isWide: true,
    mustReview: true,
    fields: {
      store: storeField(store),
      namespace: namespaceField(namespace),
      key: { label: words.key, value: key, required: true, hasFocus: true },
      value: { label: words.value, kind: 'text', format: formatOf },
      format: formatField('auto', ['auto', 'text', ...CHECKED_FORMATS]),
      reason: reasonField,
    },

    async check(values) {
      const lines = await validate(values.value, formatOf(values));
      return { lines: values.store === 'nacos' ? [words.nacosKey, ...lines] : lines };
    },

    async run(values) {
      const name = nameFrom(values);
      const format = name.store === 'nacos' && formatOf(values) !== 'text' ? formatOf(values) : undefined;
      // A key that already exists is an ordinary error here, which another check would only hide.
      const saved = await save(name, encode(values.value), undefined, { format, reason: values.reason }).catch((error) => {
        throw Object.assign(error, { needsReview: false });
      });
      go(keyHref(name));
      return saved;
    },
  };
}

const undoDeletion = (zxid) => ({ requests: [{ method: 'POST', path: '/v1/undo', json: { deletion: zxid } }] });

export const deleteKey = (key) => ({
  title: words.deleteTitle(keyText(key)),
  about: key.session ? words.deleteHeld : words.deleteAbout,
  send: words.deleteSend,
  isHard: true,
  typeLabel: words.typeToConfirm,
  fields: { reason: reasonField },
  check: async () => ({ lines: [], mustType: key.session ? words.force : undefined }),

  async run({ reason }) {
    const params = { ...nameOf(key), revision: key.revision, force: Boolean(key.session), reason };
    const { zxid } = await send('DELETE', '/v1/key', undefined, { params }).catch((error) => {
      if (error.code === 'bad_version') error.message = words.changedBeforeDelete;
      throw error;
    });
    // A lock cannot be handed back, because another client may have taken it.
    return { done: words.deleted(keyText(key)), undo: key.session ? undefined : undoDeletion(zxid) };
  },
});

const SAMPLE_KEYS = 5;

export function deletePrefix({ store, namespace, prefix }) {
  let hasHeldKeys = false;
  const paramsOf = (values) => ({ ...nameFrom(values), prefix: values.prefix });
  return {
    title: words.deletePrefixTitle,
    about: words.prefixAbout,
    send: words.deleteSend,
    isHard: true,
    mustReview: true,
    typeLabel: words.typeToConfirm,
    fields: {
      store: storeField(store),
      namespace: namespaceField(namespace),
      prefix: { label: words.prefix, value: prefix, required: true },
      reason: reasonField,
    },

    async check(values) {
      if (!values.prefix) return undefined;
      const params = paramsOf(values);
      const { deleted, held } = await send('DELETE', '/v1/keys', undefined, { params: { ...params, dry_run: true } });
      // A list without a namespace would cover all of them.
      const listed = { ...params, namespace: params.store === 'nacos' ? params.namespace || 'public' : '' };
      const { keys } = await get('/v1/keys', { ...listed, limit: SAMPLE_KEYS });

      const sample = keys.map((key) => html`<code>${shortName(keyText(key))}</code>`);
      const more = deleted > keys.length ? [words.andMore(deleted - keys.length)] : [];
      return {
        lines: [words.willDelete(deleted), ...sample, ...more, ...(held ? [badge('warn', words.someHeld(held))] : [])],
        mustType: deleted ? values.prefix : undefined,
        isPointless: !deleted,
        accept: () => (hasHeldKeys = held > 0),
      };
    },

    async run(values) {
      const params = { ...paramsOf(values), force: hasHeldKeys, reason: values.reason };
      const { deleted, zxid } = await send('DELETE', '/v1/keys', undefined, { params });
      return { done: words.deletedMany(deleted), undo: hasHeldKeys ? undefined : undoDeletion(zxid) };
    },
  };
}
