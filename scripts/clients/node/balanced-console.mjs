// Opens the console at each of the given addresses, for ../python/balancers.py. Each line of the input is a text that all
// pages have to show.

import { createInterface } from 'node:readline';

import { launchBrowser } from './browser.mjs';

const browser = await launchBrowser();
const pages = [];
for (const address of process.argv.slice(2)) {
  const page = await browser.newPage();
  await page.goto(`http://${address}/ui/`);
  pages.push(page);
}

for await (const text of createInterface({ input: process.stdin })) {
  for (const page of pages) await page.locator('main .status', { hasText: text }).waitFor();
  console.log(`shown: ${text}`);
}
await browser.close();
