// Checks the syntax of JSON and YAML. The parsed result is always discarded, so that the text is saved as it was typed.
//
// lib/js-yaml.js is dist/js-yaml.mjs of js-yaml 4.3.3, without its reference to a source map.

function jsonError(source) {
  try {
    JSON.parse(source.replace(/^\uFEFF/, ''));
    return undefined;
  } catch (error) {
    return error.message;
  }
}

async function yamlError(source) {
  // The parser is large and few visits need it, so it is not part of the bundle.
  const { DEFAULT_SCHEMA, Type, loadAll } = await import('./lib/js-yaml.js');
  // Applications define their own tags, such as `!secret`.
  const anyTag = ['scalar', 'sequence', 'mapping'].map((kind) => new Type('', { kind, multi: true }));

  try {
    loadAll(source, null, { schema: DEFAULT_SCHEMA.extend(anyTag) });
    return undefined;
  } catch ({ reason, mark, message }) {
    return mark ? `${reason} (line ${mark.line + 1} column ${mark.column + 1})` : message;
  }
}

/** Returns what is wrong with `source` in `format`, or undefined if nothing is. Only `json` and `yaml` are checked. */
export async function syntaxError(source, format) {
  if (format === 'json') return jsonError(source);
  return format === 'yaml' ? yamlError(source) : undefined;
}

/** Returns the format that the name of a key or its content suggests: `json`, `yaml` or `text`. */
export function guessFormat(name, source = '') {
  if (/\.json$/i.test(name)) return 'json';
  if (/\.ya?ml$/i.test(name)) return 'yaml';
  if (/^\s*[{[]/.test(source) && !jsonError(source)) return 'json';

  // Several lines, of which the first that is not a comment starts a YAML document or mapping.
  const lines = source.split(/[\r\n]+/).filter((line) => line.trim() && !line.startsWith('#'));
  return lines.length > 1 && /^(---|[\w.-]+:)(\s|$)/.test(lines[0]) ? 'yaml' : 'text';
}
