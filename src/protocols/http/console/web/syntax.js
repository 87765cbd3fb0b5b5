// Checks the syntax of JSON and YAML. The parsed result is always discarded, so that the text is saved as it was typed.
//
// lib/js-yaml.js is dist/js-yaml.mjs of js-yaml 4.3.3, without its reference to a source map.

function jsonMessage(source) {
  try {
    JSON.parse(source.replace(/^\uFEFF/, ''));
    return undefined;
  } catch (error) {
    return error.message;
  }
}

function jsonError(source) {
  const message = jsonMessage(source);
  if (!message) return undefined;

  const [token] = /^Unexpected token '.+?'/s.exec(message) ?? [];
  if (!token) return { message, line: Number(/line (\d+) column/.exec(message)?.[1]) || undefined };

  // Chromium gives no position for this error, so search for the first line that causes it.
  const lines = source.split('\n');
  let [line, last] = [1, lines.length];
  while (line < last) {
    const middle = Math.floor((line + last) / 2);
    if (jsonMessage(`${lines.slice(0, middle).join('\n')}\n`)?.startsWith(token)) last = middle;
    else line = middle + 1;
  }
  return { message: `${token} (line ${line})`, line };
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
    if (!mark) return { message };
    return { message: `${reason} (line ${mark.line + 1} column ${mark.column + 1})`, line: mark.line + 1 };
  }
}

/** Returns what is wrong with `source` in `format` as `{message, line}`, or undefined if nothing is. Only `json` and `yaml` are checked. */
export async function syntaxError(source, format) {
  if (format === 'json') return jsonError(source);
  return format === 'yaml' ? yamlError(source) : undefined;
}

/** Returns the format that the name of a key or its content suggests: `json`, `yaml` or `text`. */
export function guessFormat(name, source = '') {
  if (/\.json$/i.test(name)) return 'json';
  if (/\.ya?ml$/i.test(name)) return 'yaml';
  if (/^\s*[{[]/.test(source) && !jsonMessage(source)) return 'json';

  // Several lines, of which the first that is not a comment starts a YAML document or mapping.
  const lines = source.split(/[\r\n]+/).filter((line) => line.trim() && !line.startsWith('#'));
  return lines.length > 1 && /^(---|[\w.-]+:)(\s|$)/.test(lines[0]) ? 'yaml' : 'text';
}
