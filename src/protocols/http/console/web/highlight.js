// Splits JSON and YAML into lines of highlighted tokens.
//
// lib/prism-code-editor/ has the tokenizer, the grammars and the layout of prism-code-editor 5.4.0.
// They are the files in the package's dist/ folder, without their references to source maps. The
// library's renderer is left out, because the content security policy does not allow `innerHTML`.

import { redraw } from './parts.js';

// The whole text is tokenized after each keystroke, so longer text is not highlighted.
const HIGHLIGHTED_CHARS_MAX = 65_536;

let prism;
let loading;

/** Loads the library, which is not part of the bundle because few visits need it. */
async function load() {
  const [core] = await Promise.all([
    import('./lib/prism-code-editor/core-Dr0o9A-8.js'),
    import('./lib/prism-code-editor/prism/languages/json.js'),
    import('./lib/prism-code-editor/prism/languages/yaml.js'),
  ]);

  // The package's dist/prism/index.js gives the public names of these exports.
  prism = { languages: core.a, tokenizeText: core.l };
  redraw();
}

/** Returns the grammar for `format`, or undefined until the library has loaded. */
export function grammarOf(format) {
  // If the node does not respond, the editor works without colours.
  loading ??= load().catch(() => undefined);
  return prism?.languages[format];
}

/** Returns the lines of `source`, each as a list of `{content, kind}`. Plain text has no kind. */
export function highlightedLines(source, grammar) {
  const lines = [[]];

  function append(token, kind) {
    if (Array.isArray(token)) {
      for (const inner of token) append(inner, kind);
    } else if (typeof token === 'string') {
      for (const [index, content] of token.split('\n').entries()) {
        if (index > 0) lines.push([]);
        if (content) lines.at(-1).push({ content, kind });
      }
    } else {
      append(token.content, token.type);
    }
  }

  const isHighlighted = grammar && source.length <= HIGHLIGHTED_CHARS_MAX;
  append(isHighlighted ? prism.tokenizeText(source, grammar) : source);
  return lines;
}
