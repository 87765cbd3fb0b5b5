// What the user may do, and where, as the node has said it. The node checks each request itself: this only decides which buttons are grey.

/** Returns whether a pattern matches everything that another one does, or this path. `*` matches one element, and `**` at the end any rest. */
export function covers(pattern, other) {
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
export const may = (me, right, at = '/') => patternsFor(me, right).some((pattern) => covers(pattern, at));

/** Returns the permission that a policy of this kind needs, at its pattern. */
export const rightFor = (kind) => (kind === 'overrides' ? 'steer' : 'operate');
