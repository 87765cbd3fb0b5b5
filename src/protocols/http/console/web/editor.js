// A text editor with line numbers and highlighting.
//
// The user types into an ordinary, transparent text area that lies on top of the highlighted lines.
// Undo, input methods and screen readers therefore work as in any other field.

import { grammarOf, highlightedLines } from './highlight.js';
import { html } from './lib/lit-html.js';

// Each numbered line is an element, and typing would become slow with more of them.
const NUMBERED_LINES_MAX = 9_999;

// Only one editor is open at a time. Its lines are kept here, because the page is drawn every
// second and they only need to be drawn when they change.
const linesElement = document.createElement('div');
linesElement.ariaHidden = 'true';
let drawn = { signatures: [] };

function createLine(tokens) {
  const line = document.createElement('div');
  line.className = 'pce-line';

  for (const { content, kind } of tokens) {
    const parent = kind ? line.appendChild(document.createElement('span')) : line;
    if (kind) parent.dataset.token = kind;
    parent.append(content);
  }

  // The line break gives an empty line its height.
  line.append('\n');
  return line;
}

/** Replaces the lines between the first and the last one that have changed. */
function drawLines(value, grammar) {
  const split = highlightedLines(value, grammar);
  const isNumbered = split.length <= NUMBERED_LINES_MAX;
  const lines = isNumbered ? split : [[{ content: value }]];

  const before = drawn.signatures;
  const after = lines.map((tokens) => JSON.stringify(tokens));
  const shared = Math.min(before.length, after.length);
  let head = 0;
  while (head < shared && before[head] === after[head]) head += 1;
  let tail = 0;
  while (head + tail < shared && before.at(-1 - tail) === after.at(-1 - tail)) tail += 1;

  for (const line of [...linesElement.children].slice(head, before.length - tail)) line.remove();
  const added = document.createDocumentFragment();
  added.append(...lines.slice(head, after.length - tail).map(createLine));
  linesElement.insertBefore(added, linesElement.children[head] ?? null);

  drawn = { value, grammar, isNumbered, signatures: after };
}

function markError(lineNumber) {
  linesElement.querySelector('.invalid')?.classList.remove('invalid');
  if (lineNumber && drawn.isNumbered) linesElement.children[lineNumber - 1]?.classList.add('invalid');
}

/** Returns an editor. `format` is `json`, `yaml` or `text`, and `errorLine` is a line to mark. */
export function editor({ name, value, format, errorLine, onInput }) {
  const grammar = grammarOf(format);
  if (value !== drawn.value || grammar !== drawn.grammar) drawLines(value, grammar);
  markError(errorLine);

  // The editor preserves whitespace, so there must be none between its elements.
  const field = html`<textarea class="pce-textarea" name=${name} spellcheck="false"
    autocapitalize="off" autocomplete="off" .value=${value} @input=${onInput}></textarea>`;
  const overlay = html`<div class="pce-overlays">${field}</div>`;
  const content = html`<div class="pce-wrapper">${overlay}${linesElement}</div>`;
  const numbers = drawn.isNumbered ? 'show-line-numbers' : '';
  return html`<div class="prism-code-editor pce-wrap ${numbers}">${content}</div>`;
}
