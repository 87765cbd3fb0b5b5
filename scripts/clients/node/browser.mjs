// Starts the browser for the tests of the web console. Set CHROMIUM to the path of a binary to use another one.

import { chromium } from 'playwright-core';

// Full Chromium renders its own window for every test, even in headless mode, and lowers the priority of the processes that load
// pages. Both slow the tests down on a busy machine. The headless shell does neither.
const HEADLESS_SHELL = '/usr/bin/chromium-headless-shell';

export function launchBrowser() {
  return chromium.launch({
    executablePath: process.env.CHROMIUM ?? HEADLESS_SHELL,
    // Containers often do not allow the sandbox. The tests open only pages of this project.
    args: ['--no-sandbox', '--disable-dev-shm-usage'],
  });
}
