// Compares two texts line by line: to show a change, and to keep the line endings that a text field discards.

import { html, nothing } from './lib/lit-html.js';
import { text } from './text.js';
import { editableText } from './values.js';

const words = text.diff;
// The comparison takes a table of old lines × new lines. Beyond this size, the whole changed region counts as replaced.
const TABLE_CELLS_MAX = 4_000_000;
const CONTEXT_LINES = 3;
const SHOWN_LINES_MAX = 2_000;

/** Splits a text into lines, each with its line ending. */
const linesOf = (source) => source.match(/[^\r\n]*(?:\r\n|\r|\n)|[^\r\n]+/g) ?? [];
const contentOf = (line) => line.replace(/\r\n$|[\r\n]$/, '');
const endingOf = (line) => line.slice(contentOf(line).length);

/** Returns the steps that turn the lines `before` into `after`, as `{sign, from, to}`. `sign` is ' ', '-' or '+', and the others are indexes. */
function compare(before, after) {
  // Most edits are small, so leave the common start and end out of the table.
  const shorter = Math.min(before.length, after.length);
  let start = 0;
  while (start < shorter && before[start] === after[start]) start += 1;
  let end = 0;
  while (start + end < shorter && before.at(-1 - end) === after.at(-1 - end)) end += 1;

  // common[i * width + j] is the length of the longest common subsequence of the regions from lines i and j on.
  const [rows, columns] = [before.length - start - end, after.length - start - end];
  const width = columns + 1;
  const common = (rows + 1) * width <= TABLE_CELLS_MAX ? new Uint32Array((rows + 1) * width) : undefined;
  for (let i = rows - 1; common && i >= 0; i -= 1) {
    for (let j = columns - 1; j >= 0; j -= 1) {
      const cell = i * width + j;
      common[cell] = before[start + i] === after[start + j] ? common[cell + width + 1] + 1 : Math.max(common[cell + width], common[cell + 1]);
    }
  }

  const steps = [];
  let [from, to] = [0, 0];
  while (from < before.length || to < after.length) {
    const [i, j] = [from - start, to - start];
    const isOutside = i < 0 || (i >= rows && j >= columns);
    const cell = i * width + j;
    if (isOutside || (i < rows && j < columns && before[from] === after[to])) steps.push({ sign: ' ', from: from++, to: to++ });
    else if (i < rows && (j >= columns || !common || common[cell + width] >= common[cell + 1])) steps.push({ sign: '-', from: from++ });
    else steps.push({ sign: '+', to: to++ });
  }
  return steps;
}

/** Returns a text as a text field has it, with `\n` for every line ending. */
export const forTextField = (source) => source.replace(/\r\n?/g, '\n');

/** Gives the `edited` content of a text field the line endings of the `original`. A new line gets the ending of the line that it replaces or follows. */
export function withLineEndings(edited, original) {
  if (!original.includes('\r')) return edited;

  const [before, after] = [linesOf(original), linesOf(edited)];
  const lines = [];
  let ending = endingOf(before[0]);
  let replaced = [];
  for (const { sign, from, to } of compare(before.map(contentOf), after.map(contentOf))) {
    if (sign === '-') {
      replaced.push(from);
      continue;
    }

    const model = sign === ' ' ? from : replaced.shift();
    if (sign === ' ') replaced = [];
    ending = endingOf(before[model] ?? '') || ending;
    const line = contentOf(after[to]) + (endingOf(after[to]) && ending);
    // After a lone CR, an empty line that ends with LF would vanish into a CRLF.
    lines.push(line === '\n' && lines.at(-1)?.endsWith('\r') ? '\r' : line);
  }
  return lines.join('');
}

/** Shows how the bytes `before` differ from `after`. Undefined stands for a value that does not exist. */
export function diffView(before, after) {
  const texts = [before, after].map((bytes) => (bytes ? editableText(bytes) : ''));
  if (texts.includes(undefined)) return html`<p>${words.binary(before?.length, after?.length)}</p>`;

  const [oldLines, newLines] = texts.map(linesOf);
  const steps = compare(oldLines, newLines);
  const isNearChange = (at) => steps.slice(Math.max(at - CONTEXT_LINES, 0), at + CONTEXT_LINES + 1).some(({ sign }) => sign !== ' ');
  const shown = [...steps.keys()].filter(isNearChange);
  if (!shown.length) return html`<p class="quiet">${before && after ? words.none : text.value.empty}</p>`;

  // A line that differs only in its ending would otherwise look unchanged.
  const showsEndings = Boolean(before && after) && new Set([...oldLines, ...newLines].map(endingOf).filter(Boolean)).size > 1;
  const hasFinalNewline = texts.some((source) => /[\r\n]$/.test(source));
  const note = (line) => {
    const ending = endingOf(line);
    return (ending ? showsEndings : hasFinalNewline) ? html`<small> ${words.endings[ending]}</small>` : nothing;
  };

  const row = (at, position) => {
    const { sign, from, to } = steps[at];
    const line = sign === '+' ? newLines[to] : oldLines[from];
    const gap = at > (shown[position - 1] ?? -1) + 1 ? html`<span class="quiet">⋯</span>` : nothing;
    if (sign === '+') return html`${gap}<ins>+ ${contentOf(line)}${note(line)}</ins>`;
    if (sign === '-') return html`${gap}<del>− ${contentOf(line)}${note(line)}</del>`;
    return html`${gap}<span>  ${contentOf(line)}</span>`;
  };
  return html`
    <pre class="diff" tabindex="0" aria-label=${words.title}>${shown.slice(0, SHOWN_LINES_MAX).map(row)}</pre>
    ${shown.length > SHOWN_LINES_MAX ? html`<p class="quiet">${words.more(shown.length - SHOWN_LINES_MAX)}</p>` : nothing}`;
}
