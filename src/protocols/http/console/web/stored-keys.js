// Translates the paths of the znodes that store keys into the names that users know, such as
// `consul:app/port`. src/core/types/key.rs defines how the paths are escaped.

const ESCAPED_PATH = /^\/(etcd|consul\/kv)(\/.*)?$/s;
const NACOS_PATH = /^(?:\/ns\/([^/]+))?\/nacos\/([^/]+)(?:\/([^/]+)(?:\/(details))?)?$/;
// The record of a drain or a block is named after the percent-encoded path of its instance.
const RECORD_PATH = /^(\/roost\/\w+\/(?:path=)?)(%2Fetcd%2F.+)$/;

/** Resolves the escapes in `escaped`, and returns the key in the encoding that the API uses. */
function unescapeKey(escaped) {
  const binary = String.fromCharCode(...new TextEncoder().encode(escaped))
    // A lone `^` stands for an empty name.
    .replace(/\^([0-9A-F]{2})?/g, (_, hex) => (hex ? String.fromCharCode(parseInt(hex, 16)) : ''));

  try {
    const bytes = Uint8Array.from(binary, (char) => char.charCodeAt(0));
    return { key: new TextDecoder('utf-8', { fatal: true, ignoreBOM: true }).decode(bytes) };
  } catch {
    return { key: btoa(binary), key_encoding: 'base64' };
  }
}

/** Returns the store whose keys the znode at `path` lies among, if it escapes their names. */
export const escapingStoreAt = (path) => ESCAPED_PATH.exec(path)?.[1].split('/')[0];

/**
 * Returns the name of the key or folder that is stored at `path`, or undefined for other znodes.
 * `part` is set for a child znode that holds a key's attributes or its lock.
 */
export function keyAt(path) {
  const [, namespace, group, dataId = '', details] = NACOS_PATH.exec(path) ?? [];
  if (group) {
    return { store: 'nacos', namespace, key: `${group}/${dataId}`, isFolder: !dataId, part: details };
  }

  const store = escapingStoreAt(path);
  if (!store) return undefined;

  const rest = ESCAPED_PATH.exec(path)[2] ?? '';
  const segments = rest.split('/').slice(1);
  const last = segments.findIndex((segment) => segment.startsWith('='));
  if (last < 0) return { store, ...unescapeKey([...segments, ''].join('/')), isFolder: true };

  const escaped = [...segments.slice(0, last), segments[last].slice(1)].join('/');
  return { store, ...unescapeKey(escaped), part: segments.slice(last + 1).join('/') };
}

/** Returns a key as text. If it is not UTF-8, bytes other than printable ASCII become `\xff`. */
export function keyText({ key, key_encoding: encoding }) {
  if (encoding !== 'base64') return key;

  const escape = (char) => `\\x${char.charCodeAt(0).toString(16).padStart(2, '0')}`;
  try {
    return atob(key).replace(/[^ -~]/g, escape);
  } catch {
    return key;
  }
}

/** Returns a path or a pattern as users should see it. Paths that store no key are unchanged. */
export function displayPath(path = '') {
  const [, folder, target] = RECORD_PATH.exec(path) ?? [];
  if (target) return folder + displayPath(target.replaceAll('%2F', '/').replaceAll('%25', '%'));

  const name = keyAt(path);
  if (!name?.key) return path;

  const store = name.namespace ? `${name.store}/${name.namespace}` : name.store;
  // The wildcard at the end of a pattern is not a folder.
  const key = name.isFolder && path.endsWith('*') ? keyText(name).slice(0, -1) : keyText(name);
  return `${store}:${key}${name.part && name.part !== '**' ? ` (${name.part})` : ''}`;
}

/** Returns the last segment of a path as users should see it. */
export function displayName(path) {
  const start = path.lastIndexOf('/');
  const name = path.slice(start + 1);
  if (!escapingStoreAt(path.slice(0, start))) return name;
  return keyText(unescapeKey(name.replace(/^=/, '')));
}

/** Parses a name in the notation of `displayPath`. Returns undefined for any other text. */
export function parseKeyName(shown) {
  const [, store, namespace, key] = /^(consul|etcd|nacos)(?:\/([^/:]+))?:(.*)$/.exec(shown) ?? [];
  return store && { store, namespace, key, isFolder: !key || key.endsWith('/') };
}
