// What can be followed, and which of those things can share a stream.
//
// A target is a kind of watch and a znode's path, as in `data:/a`, or else the URL that streams the states of a key or a lock.

// The longest URL of a shared stream. nginx accepts 8 KiB, including any prefix.
const URL_BYTES_MAX = 7_800;

/** @typedef {Set<string> | Map<string, unknown>} Targets */

/** @type {(target: string) => boolean} */
export const isUrl = target => target.startsWith("/");

/** @type {(path: string) => string} */
const parentOf = path => path.slice(0, path.lastIndexOf("/")) || "/";

/**
 * @param {"data" | "children_data" | "subtree"} kind
 * @param {string} path
 */
export function znodeTarget(kind, path) {
  // Changes name a znode without a trailing slash.
  return `${kind}:${path.replace(/\/$/, "") || "/"}`;
}

/** @param {string[]} targets */
export function streamUrl(targets) {
  if (isUrl(targets[0])) return targets[0];
  const query = `${new URLSearchParams(targets.map(target => ["watch", target]))}`;
  return `/v1/watch?${query.replace(/%2F|%3A/g, decodeURIComponent)}`;
}

/**
 * Returns how much the targets add to the length of a URL.
 *
 * @param {string[]} targets
 */
export function urlBytes(targets) {
  return streamUrl(targets).split("?")[1].length + 1;
}

/**
 * Returns the targets that include `path` as a descendant.
 *
 * @param {string} path
 */
function listing(path) {
  const targets = path === "/" ? [] : [`children_data:${parentOf(path)}`];
  for (let below = path; below !== "/"; below = parentOf(below)) targets.push(`subtree:${parentOf(below)}`);
  return targets;
}

/**
 * Returns the targets that include the znode at `path`.
 *
 * @param {string} path
 */
export function affectedBy(path) {
  return [`data:${path}`, `subtree:${path}`, ...listing(path)];
}

/** @type {(targets: string[], others: Targets) => boolean} */
function overlaps(targets, others) {
  const roots = targets.filter(target => !target.startsWith("children_data:"));
  return roots.some(root => listing(root.slice(root.indexOf(":") + 1)).some(target => others.has(target)));
}

/**
 * Returns whether a stream can take further targets.
 *
 * @param {Targets} present
 * @param {number} size The `urlBytes` of the present targets.
 * @param {string[]} added
 */
export function canShare(present, size, added) {
  const fresh = added.filter(target => !present.has(target));
  if (!fresh.length) return true;
  const [first] = present.keys();
  if (isUrl(first) || isUrl(fresh[0]) || size + urlBytes(fresh) > URL_BYTES_MAX) return false;

  // A stream that lists a drained instance reports it as deleted, even though its znode still exists.
  return !overlaps(fresh, present) && !overlaps([...present.keys()], new Set(fresh));
}
