// What the user may do, and where, as the node has said it. The node checks each request itself: this only decides which buttons are grey.

/**
 * Splits a pattern such as `service/prod:web` into its namespace and its name. Returns undefined for a path pattern.
 * @param {string} pattern
 * @returns {{ namespace: string, name: string } | undefined}
 */
export function namedService(pattern) {
  const [, namespace = '', name] = /^service(?:\/([^:]+))?:(.+)$/.exec(pattern) ?? [];
  return name ? { namespace, name } : undefined;
}

/**
 * Returns whether a pattern covers a service in all layouts.
 * @param {string} pattern
 * @param {{ namespace: string, name: string }} service
 * @returns {boolean}
 */
export function coversService(pattern, { namespace, name }) {
  const named = namedService(pattern);
  if (named) return ['*', namespace].includes(named.namespace) && ['*', name].includes(named.name);

  return covers(pattern, ['', '*'].includes(namespace) ? '/**' : `/ns/${namespace}/**`);
}

/**
 * Returns whether `path` can belong to a service that a pattern names. Only the node knows the layouts, so this errs on the side of
 * enabling a button.
 * @param {string} pattern
 * @param {string} path
 * @returns {boolean}
 */
function mayBeInService(pattern, path) {
  const named = namedService(pattern);
  const [, namespace = '', root, rest] = /^(?:\/ns\/([^/]+))?\/([^/]+)(\/.+)$/.exec(path) ?? [];
  if (!named || !rest || ['roost', 'zookeeper', 'consul', 'nacos'].includes(root)) return false;

  const hasSegment = (/** @type {string} */ name) => [name, encodeURIComponent(name)].some((text) => `${rest}/`.includes(`/${text}/`));
  const isInNamespace = ['*', namespace].includes(named.namespace) || hasSegment(named.namespace);
  return isInNamespace && (named.name === '*' || hasSegment(named.name));
}

/** Returns whether a pattern matches everything that another one does, or this path. `*` matches one element, and `**` at the end any rest. */
export function covers(pattern, other) {
  const service = namedService(other);
  if (service) return coversService(pattern, service);
  if (namedService(pattern)) return false;

  const [parts, elements] = [pattern, other].map((text) => text.split('/').filter(Boolean));
  const hasRest = parts.at(-1) === '**' && Boolean(parts.pop());
  const isSame = (part, at) => part === elements[at] || (part === '*' && ![undefined, '**'].includes(elements[at]));
  return parts.every(isSame) && (hasRest || parts.length === elements.length);
}

/** Returns the patterns of all paths at which the user may do something. A pattern within another one is left out. */
export function patternsFor({ patterns } = {}, right) {
  // The node has not answered yet, or has version 0.4.0.
  if (!patterns) return ['/**'];
  const all = [...new Set(patterns.filter(({ may }) => may.includes(right)).map(({ pattern }) => pattern))];
  return all.filter((one) => !all.some((other) => other !== one && covers(other, one)));
}

/** Returns whether the user may do something at a path, or at all paths of a pattern. `/` stands for the whole cluster. */
export const may = (me, right, at = '/') => patternsFor(me, right).some((pattern) => covers(pattern, at) || mayBeInService(pattern, at));

/** Returns the permission that a policy of this kind needs, at its pattern. */
export const rightFor = (kind) => (kind === 'overrides' ? 'steer' : 'operate');
