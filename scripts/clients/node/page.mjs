// Opens the URL in its argument in Chromium, and lets another program control the page. Each line of standard input is a JSON
// command, `{"evaluate": EXPRESSION}` or `{"offline": BOOLEAN}`, and gets one line of JSON as its result.

import { createInterface } from 'node:readline';

import { launchBrowser } from './browser.mjs';

const browser = await launchBrowser();
const context = await browser.newContext();
const page = await context.newPage();
await page.goto(process.argv[2]);

for await (const line of createInterface({ input: process.stdin })) {
  const { evaluate, offline } = JSON.parse(line);
  const result = await (evaluate ? page.evaluate(evaluate) : context.setOffline(offline));
  console.log(JSON.stringify(result ?? null));
}
await browser.close();
