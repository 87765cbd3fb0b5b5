// ESLint's recommended rules, for Node.js scripts and for the web console.
import js from '@eslint/js';
import globals from 'globals';

export default [
  js.configs.recommended,
  { files: ['scripts/**', 'clients/**', 'examples/**'], languageOptions: { globals: globals.node } },
  { files: ['src/**'], languageOptions: { globals: globals.browser } },
];
