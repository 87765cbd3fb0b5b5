// Shows the value of a key or znode. Values are kept as bytes, and no view changes a single digit of them.

import { html, nothing } from './lib/lit-html.js';
import { choiceGroup, choices } from './parts.js';
import { text } from './text.js';

const words = text.value;
// A browser would take seconds to lay out more than this.
const SHOWN_BYTES = 65_536;
const HEX_ROW_BYTES = 16;
const HEX_SHOWN_BYTES = 4_096;

/** Decodes the `data` and `encoding` fields of a response. */
export function bytesFrom({ data, encoding }) {
  if (encoding === 'base64') return Uint8Array.from(atob(data), (char) => char.charCodeAt(0));
  return new TextEncoder().encode(data ?? '');
}

export const isSame = (a, b) => a?.length === b?.length && (a ?? []).every((byte, at) => byte === b[at]);

/** Returns the bytes as text, including any byte order mark, or undefined if they are not UTF-8. */
function decode(bytes) {
  try {
    return new TextDecoder('utf-8', { fatal: true, ignoreBOM: true }).decode(bytes);
  } catch {
    return undefined;
  }
}

// Tabs, line breaks, form feeds and escape sequences occur in text files. Other control characters suggest a format such as protobuf.
const TEXT_CONTROLS = [9, 10, 12, 13, 27];
const isBinaryByte = (byte) => byte < 32 && !TEXT_CONTROLS.includes(byte);

/** Returns the bytes as text that a person can edit, or undefined if they are binary. */
export const editableText = (bytes) => (bytes.some(isBinaryByte) ? undefined : decode(bytes));

/** Returns the text of the first bytes, without a character that the cut would split. */
function firstText(bytes) {
  if (bytes.length <= SHOWN_BYTES) return decode(bytes);
  return [0, 1, 2, 3].map((cut) => decode(bytes.subarray(0, SHOWN_BYTES - cut))).find((start) => start !== undefined);
}

// A string, an empty object or array, a punctuation mark, or any other literal.
const JSON_TOKEN = /"(?:[^"\\]|\\.)*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s{}[\],:"]+/g;
// Deeper levels are not indented further, or the output would grow with the square of the depth.
const INDENT_LEVELS_MAX = 32;

/** Indents JSON, or returns undefined if it is invalid. Only whitespace changes: parsing would round numbers and drop duplicate fields. */
function indentJson(source) {
  try {
    JSON.parse(source);
  } catch {
    return undefined;
  }

  let depth = 0;
  const newLine = (change) => `\n${'  '.repeat(Math.min((depth += change), INDENT_LEVELS_MAX))}`;
  const layOut = (token) => {
    if (token === '{' || token === '[') return token + newLine(1);
    if (token === '}' || token === ']') return newLine(-1) + token;
    if (token === ',') return token + newLine(0);
    if (token === ':') return ': ';
    return token.startsWith('"') ? token : token.replace(/\s+/, '');
  };
  return source.match(JSON_TOKEN).map(layOut).join('');
}

function hexDump(bytes) {
  const lines = [];
  for (let at = 0; at < Math.min(bytes.length, HEX_SHOWN_BYTES); at += HEX_ROW_BYTES) {
    const row = [...bytes.subarray(at, at + HEX_ROW_BYTES)];
    const digits = row.map((byte) => byte.toString(16).padStart(2, '0')).join(' ');
    const characters = row.map((byte) => (byte >= 32 && byte < 127 ? String.fromCharCode(byte) : '.')).join('');
    lines.push(`${at.toString(16).padStart(6, '0')}  ${digits.padEnd(47)}  ${characters}`);
  }
  return lines.join('\n');
}

/** Saves bytes as a file. A plain link to the API would not send the login. */
function download(bytes, name) {
  const link = Object.assign(document.createElement('a'), { href: URL.createObjectURL(new Blob([bytes])), download: name });
  link.click();
  URL.revokeObjectURL(link.href);
}

/** Shows a value as JSON, text or hex. The page parameter `as` selects the view, and `preferred` is the default. */
export function valueView(bytes, { fileName, as, preferred = 'json' }) {
  if (!bytes.length) return html`<p class="quiet">${words.empty}</p>`;

  const plain = firstText(bytes);
  const json = plain !== undefined && bytes.length <= SHOWN_BYTES ? indentJson(plain) : undefined;
  const views = { json, text: plain, hex: hexDump(bytes) };
  const isBinary = bytes.subarray(0, SHOWN_BYTES).some(isBinaryByte);
  const current = [as, isBinary ? 'hex' : preferred, 'text', 'hex'].find((name) => Object.hasOwn(views, name) && views[name] !== undefined);

  const available = Object.entries(words.as).filter(([name]) => views[name] !== undefined);
  const shownBytes = current === 'hex' ? HEX_SHOWN_BYTES : SHOWN_BYTES;
  const save = html`<button type="button" class="plain" @click=${() => download(bytes, fileName)}>${words.download}</button>`;
  return html`
    ${choiceGroup(choices('as', available, current), save)}
    <pre class="code" tabindex="0">${views[current]}</pre>
    ${bytes.length > shownBytes ? html`<p class="quiet">${words.cut(shownBytes, bytes.length)}</p>` : nothing}`;
}
