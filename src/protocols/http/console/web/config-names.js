// The names of configuration keys. In the console, a name is `{store, namespace, key, key_encoding}`, as in the API.

import { href } from './parts.js';
import { text } from './text.js';

// The znodes under these paths store keys under escaped names.
const ESCAPED_ROOTS = { etcd: '/etcd', consul: '/consul/kv' };

/** Returns only the name of a key that the API has described, for use as query parameters. */
export const nameOf = ({ store, namespace, key, key_encoding: encoding }) => ({
  store,
  namespace,
  key,
  key_encoding: encoding === 'base64' ? encoding : undefined,
});

/** Returns the name in the address of a key's page. */
export const nameIn = ({ store, ns, name = '', encoding }) => nameOf({ store, namespace: ns, key: name, key_encoding: encoding });

export function keyHref(described) {
  const { store, namespace, key, key_encoding: encoding } = nameOf(described);
  return href('key', { store, ns: namespace, name: key, encoding });
}

export const prefixHref = ({ store, namespace }, prefix) => href('configuration', { store, ns: namespace, prefix });

/** Returns a key as people read it. If it is not UTF-8, bytes other than printable ASCII become `\xff`. */
export function keyText({ key, key_encoding: encoding }) {
  if (encoding !== 'base64') return key;
  try {
    return atob(key).replace(/[^ -~]/g, (char) => `\\x${char.charCodeAt(0).toString(16).padStart(2, '0')}`);
  } catch {
    return key;
  }
}

export const storeText = ({ store, namespace }) => text.configuration.inStore(store, namespace);

/** Returns the store among whose keys the znode at `path` lies, if that store escapes their names. */
export const escapingStoreAt = (path) => Object.keys(ESCAPED_ROOTS).find((store) => `${path}/`.startsWith(`${ESCAPED_ROOTS[store]}/`));

/** Returns the page for a znode of such a store: that of its key, or else the list of the keys under it. */
export function hrefOfZnode(store, path) {
  const segments = path.slice(ESCAPED_ROOTS[store].length).split('/').slice(1);
  const unescape = (segment) => (segment === '^' ? '' : decodeURIComponent(encodeURIComponent(segment).replaceAll('%5E', '%')));
  const keyAt = segments.findIndex((segment) => segment.startsWith('='));
  try {
    const folders = segments.slice(0, keyAt < 0 ? undefined : keyAt).map((segment) => `${unescape(segment)}/`).join('');
    if (keyAt < 0) return prefixHref({ store }, folders);
    return keyHref({ store, key: folders + unescape(segments[keyAt]).slice(1) });
  } catch {
    // The key is not UTF-8.
    return prefixHref({ store });
  }
}
