// The names of configuration keys. In the console, a name is `{store, namespace, key, key_encoding}`, as in the API.

import { html } from './lib/lit-html.js';
import { href, shortName } from './parts.js';
import { displayPath, keyAt } from './stored-keys.js';
import { text } from './text.js';

// One segment of a name may be this long, so that the other segments still fit beside it.
const SEGMENT_CHARS_MAX = 48;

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

/** Returns the list of a folder. Without a namespace, it would cover all Nacos namespaces. */
export const prefixHref = ({ store, namespace }, prefix) =>
  href('configuration', { store, ns: store === 'nacos' ? namespace || 'public' : '', prefix });

export const storeText = ({ store, namespace }) => text.configuration.inStore(store, namespace);

/** Returns the page of a key or a folder. Only a folder whose name is UTF-8 has a page of its own. */
export const keyOrFolderHref = (name) => (name.isFolder ? prefixHref(name, name.key_encoding ? '' : name.key) : keyHref(name));

/** Links to whatever is stored at `path`: a key or a folder under its own name, or else a znode. */
export function pathLink(path) {
  const name = keyAt(path);
  return html`<a href=${name?.key ? keyOrFolderHref(name) : href('tree', { path })}><code>${shortName(displayPath(path))}</code></a>`;
}

/** Shows a key or a prefix, in which each parent folder links to `hrefOf(folder)`. */
export function folderLinks(key, hrefOf) {
  // As in the API's folders, a leading slash belongs to the first segment.
  const segments = key.match(/^\/[^/]*\/?|[^/]*\/|[^/]+/g) ?? [];
  return segments.map((segment, at) => {
    const shown = shortName(segment, SEGMENT_CHARS_MAX);
    return at < segments.length - 1 ? html`<a href=${hrefOf(segments.slice(0, at + 1).join(''))}>${shown}</a>` : shown;
  });
}
