// The web console in a real browser. It fails on any message in the browser's console, where violations of the content security
// policy appear, too. An argument selects tests by a part of their names. The last line is `N passed, N failed`.
//
// With ROOST_SCREENSHOTS=DIR it first draws each page with the data of a shop: in both colour schemes, and as on a phone.

import assert from 'node:assert/strict';
import { mkdirSync, readFileSync } from 'node:fs';

import { launchBrowser } from './browser.mjs';
import { openShop } from './shop.mjs';

const NODES = process.env.ROOST_HTTP.split(',').map((address) => `http://${address}`);
const PATIENCE_MS = 30_000;
const PHONE = { viewport: { width: 390, height: 844 }, deviceScaleFactor: 2, isMobile: true, hasTouch: true };
const DESKTOP = { viewport: { width: 1440, height: 900 } };
// Names and metadata come from strangers.
const MARKUP = '<img src=x onerror=alert(1)>';

async function ask(method, path, body, headers = {}, node = 0) {
  const answer = await fetch(NODES[node] + path, { method, headers, body: body && JSON.stringify(body) });
  const json = await answer.json();
  if (!answer.ok) throw Object.assign(new Error(`${method} ${path}: ${json.message}`), { status: answer.status });
  return json;
}

async function control(verb, server) {
  const answer = await fetch(`http://${process.env.ROOST_CONTROL}/${verb}?server=${server}`, { method: 'POST' });
  assert.equal(answer.status, 200, await answer.text());
}

let token;

/** Opens a session that lives as long as the suite. */
async function openSession() {
  const { session, token } = await ask('POST', '/v1/sessions', { timeout_ms: 40_000 });
  const renew = () => ask('PUT', `/v1/sessions/${session}`, undefined, { 'Roost-Session': token }).catch(() => undefined);
  setInterval(renew, 5_000).unref();
  return token;
}

/** Registers an instance that falls silent. */
async function lose(service, host, metadata = {}) {
  for (;;) {
    const { token } = await ask('POST', '/v1/sessions', { timeout_ms: 4_000 });
    try {
      return await ask('POST', `/v1/services/${service}/providers`, { host, port: 8080, metadata }, { 'Roost-Session': token });
    } catch (error) {
      // On a slow machine, the session can expire before the instance is registered.
      if (error.status !== 410) throw error;
    }
  }
}

async function register(service, host, metadata = {}) {
  token ??= await openSession();
  const headers = { 'Roost-Session': token };
  await ask('POST', `/v1/services/${encodeURIComponent(service)}/providers`, { host, port: 8080, metadata }, headers);
}

const browser = await launchBrowser();

/** Opens a page of the console for a test. `expected` are the messages that the test causes. */
async function visit(path, test, { node = 0, expected = [], init, ...options } = {}) {
  const context = await browser.newContext({ ...DESKTOP, ...options });
  context.setDefaultTimeout(PATIENCE_MS);
  const messages = [];
  // Other programs may add network interfaces to this machine.
  const ignored = [...expected, /ERR_NETWORK_CHANGED/];
  const note = (text) => ignored.some((pattern) => pattern.test(text)) || messages.push(text);
  const page = await context.newPage();
  // A browser asks for this file by itself, because the pages of the manual name no icon.
  const isOfBrowser = (message) => message.location().url.endsWith('/favicon.ico');
  page.on('console', (message) => isOfBrowser(message) || note(message.text()));
  page.on('pageerror', (error) => note(String(error.stack)));
  if (init) await page.addInitScript(init);
  try {
    await page.goto(`${NODES[node]}/${path}`);
    await page.waitForSelector('main h1');
    await test(page);
    assert.deepEqual(messages, []);
  } finally {
    await context.close();
  }
}

/** Returns by how much a page is wider than the screen. A phone would zoom out, which changes `innerWidth`. */
const surplusOf = (page) => page.evaluate(() => document.documentElement.scrollWidth - document.documentElement.clientWidth);

const row = (page, text) => page.locator('main tbody tr', { hasText: text });
/** Other suites leave services whose names contain this one. */
const serviceRow = (page, name) => page.locator('main tbody tr', { has: page.getByRole('link', { name, exact: true }) });
const act = async (page, name, reason) => {
  await page.getByRole('button', { name, exact: true }).click();
  const window = page.locator('#action');
  await window.locator('input[name=reason]').fill(reason);
  return window;
};

/** Takes back what a note at the bottom of the page speaks of. */
async function undo(page, what) {
  await page.locator('.notes p', { hasText: what }).getByRole('button', { name: 'Undo' }).click();
  await page.locator('.notes p', { hasText: 'Change undone.' }).waitFor();
}

/** Submits the dialog and waits for it to close. The page may show the change earlier, because it watches the node. */
async function submit(window, name) {
  await window.getByRole('button', { name, exact: true }).click();
  await window.waitFor({ state: 'hidden' });
}

const PAGES = {
  overview: '',
  services: 'services',
  service: 'service?name=shop',
  subscribers: 'service?name=shop&tab=subscribers',
  history: 'service?name=shop&tab=history',
  instance: 'instance?name=shop&path=/services/shop/providers/10.0.0.1:8080',
  configuration: 'configuration',
  changes: 'changes',
  nodes: 'nodes',
  tree: 'tree?path=/services/shop',
  policies: 'policies',
  audit: 'audit',
};

const tests = {
  async 'the address of a node leads to the console, and a new service appears there at once'() {
    // Without intervals, only the stream of changes can tell the page.
    const init = () => (globalThis.setInterval = () => 0);
    await visit(
      '',
      async (page) => {
        assert.match(page.url(), /\/ui\/$/);
        await page.getByRole('link', { name: 'Services', exact: true }).click();
        await page.waitForSelector('main .filter');
        const began = Date.now();
        await register('shop', '10.0.0.1');
        await serviceRow(page, 'shop').waitFor();
        console.log(`the service appeared after ${Date.now() - began} ms`);
      },
      { init, node: 1 },
    );
  },

  async 'text of users stays text'() {
    await register(MARKUP, '10.0.0.2', { [MARKUP]: MARKUP });
    await visit(`ui/service?${new URLSearchParams({ name: MARKUP })}`, async (page) => {
      await page.locator('main h1', { hasText: MARKUP }).waitFor();
      await row(page, `${MARKUP}=${MARKUP}`).waitFor();
      assert.equal(await page.locator('main img').count(), 0);
    });
  },

  async 'a service shows that two programs have registered the same address'() {
    await register('twice', '10.0.2.1');
    const headers = { 'Roost-Session': await openSession() };
    await ask('POST', '/v1/services/twice/providers', { id: 'copy', host: '10.0.2.1', port: 8080 }, headers);
    await visit('ui/service?name=twice', async (page) => {
      await page.getByText('10.0.2.1:8080 is registered twice').waitFor();
      await row(page, 'copy').waitFor();
    });
  },

  async 'an instance of a Nacos client has its group and its cluster, without the JSON of its check'() {
    const fields = { serviceName: 'RED@@coaches', ip: '10.0.4.1', port: 80, clusterName: 'HZ', ephemeral: false };
    const [address] = process.env.ROOST_NACOS.split(',');
    const change = (method) => fetch(`http://${address}/nacos/v1/ns/instance?${new URLSearchParams(fields)}`, { method });
    assert.equal((await change('POST')).status, 200);
    await visit('ui/service?name=coaches', async (page) => {
      const metadata = row(page, '10.0.4.1:80').locator('.pairs span');
      await metadata.first().waitFor();
      assert.deepEqual(await metadata.allInnerTexts(), ['group=RED', 'nacos.cluster=HZ']);
    });
    await change('DELETE');
  },

  async 'the page of an instance explains its failing check, and follows it until it is deregistered'() {
    const [address] = process.env.ROOST_CONSUL.split(',');
    const agent = async (path, body) => {
      const response = await fetch(`http://${address}/v1/agent/${path}`, { method: 'PUT', body: JSON.stringify(body) });
      assert.equal(response.status, 200, await response.text());
    };
    const check = { CheckID: 'ledger-db', Name: 'Database', TTL: '10m', Status: 'passing' };
    await agent('service/register', { Name: 'ledger', Address: '10.0.18.1', Port: 8080, Check: check });
    await agent('check/update/ledger-db', { Status: 'critical', Output: MARKUP });
    await register('ledger', '10.0.18.2');

    await visit('ui/services?q=ledger', async (page) => {
      const event = (text) => page.locator('.timeline li', { hasText: text });
      await serviceRow(page, 'ledger').getByText('1 instance failing health checks').waitFor();
      await serviceRow(page, 'ledger').getByRole('link').click();
      await row(page, `Database: ${MARKUP}`).getByRole('link', { name: '10.0.18.1:8080' }).click();
      await page.getByText('The check “Database” is failing').waitFor();
      assert.equal(await page.locator('.checks pre').innerText(), MARKUP);
      await event('Became unhealthy').waitFor();
      assert.equal(await event('Registered').count(), 1, 'the other instance is left out');

      await agent('check/update/ledger-db', { Status: 'passing' });
      await page.getByText('This instance is receiving traffic.').waitFor();
      await submit(await act(page, 'Take out of service…', 'a reindex'), 'Take out of service');
      await page.locator('.reason', { hasText: 'a reindex' }).waitFor();
      await event('a reindex').waitFor();
      await submit(await act(page, 'Remove override…', 'it has finished'), 'Remove override');
      await page.getByText('No override or drain').waitFor();

      await submit(await act(page, 'Deregister…', 'it has moved'), 'Deregister');
      await page.locator('.verdict', { hasText: 'it has moved' }).waitFor();
      assert.equal(await page.locator('main button').count(), 0);
      // The page may ask for the registration or its session just after they have been removed.
    }, { expected: [/status of (404|410)/] });
  },

  async 'a service that runs only on failover instances is marked, and they cannot be drained'() {
    await register('remote', '10.0.19.1');
    const [overview, service] = [await ask('GET', '/v1/overview?text=remote'), await ask('GET', '/v1/services/remote')];
    // This cluster has no linked site. tests/blackbox/sites.rs checks that a node sets these fields.
    overview.services.find(({ name }) => name === 'remote').failover_only = true;
    service.providers[0].site = 'west';

    await visit('ui/nodes', async (page) => {
      await page.route('**/v1/overview?*', (route) => route.fulfill({ json: overview }));
      await page.route(/v1\/services\/remote\?/, (route) => route.fulfill({ json: service }));
      await page.getByRole('link', { name: 'Services', exact: true }).click();
      await row(page, 'failover only').getByRole('link').click();
      await page.getByText('All traffic goes to instances in other sites.').waitFor();
      await row(page, 'in site west').getByRole('link').click();
      await page.getByText('This instance runs in site west').waitFor();
      assert.deepEqual(await page.locator('main button').allInnerTexts(), ['Take out of service…', 'Set weight…']);
    });
  },

  async 'a service is downloaded again only when it has changed'() {
    await register('unchanged', '10.0.41.1');

    await visit('ui/service?name=unchanged', async (page) => {
      await row(page, '10.0.41.1').waitFor();
      const notModified = page.waitForResponse((response) => response.url().includes('/services/unchanged?') && response.status() === 304);
      await register('unchanged-other', '10.0.41.2');
      await notModified;

      await register('unchanged', '10.0.41.3');
      await row(page, '10.0.41.3').waitFor();
    });
  },

  async 'a subscriber without a session has its address'() {
    const { body } = await fetch(`${NODES[1]}/v1/services/shop/subscribe`);
    // Node.js closes a body that has no reader when it garbage-collects the response.
    const reader = body.getReader();
    await visit('ui/service?name=shop&tab=subscribers', (page) => row(page, '127.0.0.1').first().waitFor());
    await reader.cancel();
  },

  async 'the search finds an instance by its address, and the keyboard is enough'() {
    await register('shop', '10.0.0.3', { zone: 'b' });
    await visit('ui/', async (page) => {
      await page.keyboard.press('/');
      await page.keyboard.type('10.0.0.3');
      await page.locator('#results', { hasText: 'shop' }).waitFor();
      await page.keyboard.press('Enter');
      await page.waitForURL(/instance\?name=shop/);
      await page.locator('main h1', { hasText: '10.0.0.3:8080' }).waitFor();
    });
  },

  async 'an instance is taken out of service, and that is undone'() {
    await visit('ui/service?name=shop', async (page) => {
      await row(page, '10.0.0.3').getByRole('checkbox').check();
      const window = await act(page, 'Take out of service…', 'its disk is slow');
      await window.getByText('1 of 2 instances').waitFor();
      await submit(window, 'Take out of service');
      await row(page, '10.0.0.3').getByText('out of service').waitFor();
      await undo(page, 'is out of service');
      await row(page, '10.0.0.3').getByText('up', { exact: true }).waitFor();
    });
  },

  async 'taking out an instance whose id is a wildcard leaves the others in service'() {
    await register('starred', '10.0.0.21');
    await ask('POST', '/v1/services/starred/providers', { id: '*', host: '10.0.0.22', port: 8080 }, { 'Roost-Session': token });
    await visit('ui/service?name=starred', async (page) => {
      await row(page, '10.0.0.22').getByRole('checkbox').check();
      await submit(await act(page, 'Take out of service…', 'a test'), 'Take out of service');
      await row(page, '10.0.0.22').getByText('out of service').waitFor();
      const { providers } = await ask('GET', '/v1/services/starred');
      assert.equal(providers.find(({ host }) => host === '10.0.0.21').status, 'up');
      await undo(page, 'is out of service');
    });
  },

  async 'an instance is drained, that is undone, and the audit says why'() {
    await visit('ui/service?name=shop', async (page) => {
      await row(page, '10.0.0.3').getByRole('checkbox').check();
      const window = await act(page, 'Drain…', 'a new kernel');
      await window.getByText('1 of 2 instances').waitFor();
      await submit(window, 'Drain');
      await row(page, '10.0.0.3').getByText('draining').waitFor();
      await undo(page, 'is draining');
      await row(page, '10.0.0.3').getByText('up', { exact: true }).waitFor();
      await page.getByRole('link', { name: 'Audit', exact: true }).click();
      await row(page, 'a new kernel').first().waitFor();
    });
  },

  async 'the audit and the history say which instance got another weight'() {
    await visit('ui/service?name=shop', async (page) => {
      await row(page, '10.0.0.3').getByRole('checkbox').check();
      const window = await act(page, 'Set weight…', 'its disk is slow');
      await window.locator('input[name=weight]').fill('20');
      await window.getByText('1 of 2 instances').waitFor();
      await submit(window, 'Set weight');
      await row(page, '10.0.0.3').getByText('was 100').waitFor();
      await page.getByRole('link', { name: 'History', exact: true }).click();
      await page.locator('.timeline li', { hasText: 'its disk is slow' }).getByText('set the weight of shop instance 10.0.0.3:8080 to 20').first().waitFor();
      await undo(page, 'has weight 20');
      await page.getByRole('link', { name: 'Audit', exact: true }).click();
      await page.locator('main .filter').fill('10.0.0.3');
      await row(page, 'its disk is slow').first().waitFor();
    });
  },

  async 'silent instances that removal protection keeps are confirmed as dead together'() {
    const policy = { pattern: '/services/silent/providers', min_keep: 2, reason: 'test' };
    await ask('PUT', '/v1/policies/removal/silent', policy);
    await Promise.all(['10.0.1.1', '10.0.1.2', '10.0.1.3'].map((host) => lose('silent', host)));
    await visit('ui/service?name=silent', async (page) => {
      await page.getByText('2 of 3 instances are receiving traffic (1 lost, 2 suspect)').waitFor();
      await page.getByLabel('Select all').check();
      const window = await act(page, 'Confirm as dead…', 'the hosts are gone');
      await submit(window, 'Confirm');
      await page.getByText('Expired 2 of 2 suspect sessions').waitFor();
    });
  },

  async 'everything on a host is drained, and a service that would lose its last instance is named first'() {
    await register('alone', '10.0.0.9');
    await visit('ui/services?q=10.0.0.9', async (page) => {
      const window = await act(page, 'Drain…', 'the host is replaced');
      await window.getByText('This will leave alone').waitFor();
      const send = window.getByRole('button', { name: 'Drain' });
      assert.ok(await send.isDisabled());
      await window.getByLabel(/type the service name/).fill('alone');
      await send.click();
      await window.waitFor({ state: 'hidden' });
      await row(page, '10.0.0.9').getByText('draining').waitFor();
    });
  },

  async 'taking out the only instance of a service needs its name, and then the service is down'() {
    await register('single', '10.0.0.10');
    await visit('ui/service?name=single', async (page) => {
      await row(page, '10.0.0.10').getByRole('checkbox').check();
      const window = await act(page, 'Take out of service…', 'INC-4211');
      await window.getByText('This will leave single').waitFor();
      const send = window.getByRole('button', { name: 'Take out of service' });
      assert.ok(await send.isDisabled());
      await window.getByLabel(/type the service name/).fill('single');
      await send.click();
      await window.waitFor({ state: 'hidden' });
      await row(page, '10.0.0.10').getByText('out of service').waitFor();
      // The row says who has done it, and why, and can end it.
      await row(page, '10.0.0.10').locator('.reason', { hasText: 'INC-4211' }).waitFor();
      await page.getByRole('link', { name: 'Overview', exact: true }).click();
      await page.locator('h1', { hasText: 'down' }).waitFor();
      const incident = page.locator('.incidents > li', { hasText: 'single' }).filter({ hasText: 'INC-4211' });
      await incident.getByText('1 down').waitFor();
      // It names the way out, and others see who takes care of it.
      await incident.locator('summary').click();
      await incident.locator('.remedies li', { hasText: 'roost override rm' }).getByRole('button').waitFor();
      const note = await act(page, 'Acknowledge', 'Looking into it');
      await submit(note, 'Acknowledge');
      await incident.getByText('Acknowledged by').waitFor();
      await page.getByRole('link', { name: 'Services', exact: true }).click();
      await serviceRow(page, 'single').getByText('down', { exact: true }).waitFor();
      await serviceRow(page, 'single').getByRole('link').click();
      await row(page, '10.0.0.10').getByRole('button', { name: 'Remove override…' }).click();
      await page.locator('#action input[name=reason]').fill('it works again');
      await submit(page.locator('#action'), 'Remove override');
      await row(page, '10.0.0.10').getByText('up', { exact: true }).waitFor();
    });
  },

  async 'the window for a host counts all instances and names the services that would go dark'() {
    const many = Array.from({ length: 120 }, (_, n) => `many-${n}`);
    token ??= await openSession();
    await Promise.all(many.map((service) => register(service, '10.0.5.1', { rack: 'r7' })));
    await visit('ui/services?q=10.0.5.1', async (page) => {
      await page.getByText('120 matching instances').waitFor();
      const window = await act(page, 'Take out of service…', 'a test');
      await window.getByText('This will affect 120 instances').waitFor();
      await window.getByText('This will leave many-0, many-1').waitFor();
    });
    await visit('ui/services?q=rack%3Dr7', (page) => page.getByText('120 matching instances').waitFor());
  },

  async 'a search for a zone shows all its instances, also the lost ones, and acts on all'() {
    await register('first', '10.0.9.1', { zone: 'z9' });
    await register('second', '10.0.9.2', { zone: 'z9' });
    await register('second', '10.0.9.3', { zone: 'z8' });
    await lose('first', '10.0.9.4', { zone: 'z9' });
    await visit('ui/', async (page) => {
      await page.keyboard.press('/');
      await page.keyboard.type('zone=z9');
      await page.keyboard.press('Enter');
      await page.getByText('2 matching instances, plus 1 no longer registered').waitFor();
      await row(page, '10.0.9.4').getByText('session expired').waitFor();
      const window = await act(page, 'Drain…', 'the zone is rebuilt');
      await window.getByText('This will affect 2 instances').waitFor();
      await window.getByRole('button', { name: 'Cancel' }).click();
      await page.getByRole('link', { name: 'Services', exact: true }).click();
      await page.getByRole('link', { name: 'By zone' }).click();
      await serviceRow(page, 'first').getByText('1 of 2').waitFor();
      await page.locator('main .filter').fill('10.0.9.4');
      await page.getByText('0 matching instances, plus 1 no longer registered').waitFor();
      assert.equal(await page.getByRole('button', { name: 'Drain…' }).count(), 0);
    });
  },

  async 'all pages have the headline of the first one'() {
    await lose('headlined', '10.0.9.5');
    await visit('ui/', async (page) => {
      const headline = page.locator('h1 .badge', { hasText: 'down' });
      await headline.waitFor();
      await page.keyboard.press('j');
      assert.ok(await page.evaluate(() => document.activeElement.matches('.incidents summary')));
      await page.getByRole('link', { name: 'Audit', exact: true }).click();
      await page.locator('.banner', { hasText: 'down' }).waitFor();
      assert.match(await page.title(), /down.* · Audit · roost/);
    });
  },

  async 'an undo outlives the page, and others can revert a change, too'() {
    await register('undone', '10.0.0.11');
    await register('undone', '10.0.0.12');
    await visit('ui/service?name=undone', async (page) => {
      for (const takeBack of [() => undo(page, 'is out of service'), revert]) {
        await row(page, '10.0.0.11').getByRole('checkbox').check();
        const window = await act(page, 'Take out of service…', 'a mistake');
        await window.getByText('1 of 2 instances').waitFor();
        await submit(window, 'Take out of service');
        await row(page, '10.0.0.11').getByText('out of service').waitFor();
        await page.reload();
        await row(page, '10.0.0.11').getByText('out of service').waitFor();
        await takeBack();
        await row(page, '10.0.0.11').getByText('up', { exact: true }).waitFor();
      }
      async function revert() {
        await page.getByRole('link', { name: 'Changes', exact: true }).click();
        const change = page.locator('.changes li', { hasText: 'took undone instance 10.0.0.11:8080 out of service' }).first();
        await change.getByRole('button', { name: 'Revert…' }).click();
        await page.locator('#action input[name=reason]').fill('it was a mistake');
        await submit(page.locator('#action'), 'Revert');
        await page.getByText('Change reverted.').waitFor();
        await page.goBack();
      }
    });
  },

  async 'a busy znode takes one line of the changes, which leads to the others'() {
    await ask('POST', '/v1/znodes/busy', { round: 0 });
    for (let round = 1; round <= 30; round += 1) await ask('PUT', '/v1/znodes/busy', { round });

    await visit('ui/changes', async (page) => {
      const updates = page.locator('.changes li', { hasText: /updated \W?\/busy/ });
      await updates.first().waitFor();
      assert.equal(await updates.count(), 1);

      await updates.getByRole('link', { name: 'View 29 earlier updates' }).click();
      await updates.nth(29).waitFor();
    });
  },

  async 'the root znode has no time of creation'() {
    await visit('ui/tree?path=/', async (page) => {
      assert.equal(await page.locator('dt:text-is("Created") + dd').textContent(), '—');
      assert.equal(await page.locator('time[datetime^="1970"]').count(), 0);
    });
  },

  async 'what somebody did to a whole host is reverted at once, but never over a later change'() {
    for (const service of ['first', 'second', 'third']) await register(service, '10.0.7.1');
    await ask('POST', '/v1/drains', { ip: '10.0.7.1', deadline_ms: 600_000, reason: 'a new rack' });
    for (const [weight, reason] of [[10, 'the first try'], [20, 'the second try']]) {
      await ask('PUT', '/v1/policies/overrides/tried', { pattern: '/services/none/**', weight, reason });
    }
    const revert = (page, what) => page.locator('.changes li', { hasText: what }).getByRole('button', { name: 'Revert…' }).click();
    await visit('ui/changes?q=the+first', async (page) => {
      await revert(page, 'the first try');
      await page.locator('#action').getByText('has made a newer change').waitFor();
      assert.ok(await page.locator('#action').getByRole('button', { name: 'Revert' }).isDisabled());
    });
    await visit('ui/changes', async (page) => {
      await revert(page, 'drained 3 instances on 10.0.7.1');
      await page.locator('#action input[name=reason]').fill('the rack stays');
      await submit(page.locator('#action'), 'Revert');
      await page.getByText('Change reverted.').waitFor();
    });
    // The leader gives the instances their own values back within a second.
    await visit('ui/services?q=10.0.7.1', async (page) => {
      for (const service of ['first', 'second', 'third']) {
        await row(page, '10.0.7.1').filter({ hasText: service }).getByText('up', { exact: true }).waitFor();
      }
    });
  },

  async 'a lost instance stays on the page of its service, and one that deregistered is not called lost'() {
    await register('shrinking', '10.0.6.1');
    await register('shrinking', '10.0.6.2');
    await lose('shrinking', '10.0.6.3');
    await ask('DELETE', '/v1/services/shrinking/providers/10.0.6.2:8080', undefined, { 'Roost-Session': token });
    await visit('ui/service?name=shrinking', async (page) => {
      await page.getByText('1 of 2 instances is receiving traffic (1 lost)').waitFor();
      await row(page, '10.0.6.3').getByText('session expired').waitFor();
      await row(page, '10.0.6.2').getByText('deregistered itself').waitFor();
    });
  },

  async 'the audit has room for people after an incident'() {
    await visit('ui/audit', async (page) => {
      const [request] = await Promise.all([page.waitForRequest(/v1\/audit/), page.reload()]);
      assert.match(request.url(), /people=true/);
      await row(page, 'INC-4211').first().waitFor();
    });
  },

  async 'a part of the last hour can be marked, and its address shows the same'() {
    await visit('ui/nodes', async (page) => {
      // The incidents are above the chart, and would move it during the drag whenever they change.
      const { totals } = await ask('GET', '/v1/incidents');
      await page.route('**/v1/incidents?*', (route) => route.fulfill({ json: { totals, incidents: [] } }));
      await page.goto(`${NODES[0]}/ui/`);
      await page.locator('.registry').waitFor();
      await page.waitForFunction(() => !document.querySelector('main .waiting'));
      await page.getByRole('link', { name: '5 min', exact: true }).click();
      await page.locator('.span', { hasText: 'Showing' }).waitFor();
      const { width, height, x, y } = await page.locator('.bars').boundingBox();
      // From the middle of the 7th bar to the middle of the 13th.
      await page.mouse.move(x + (width * 6.5) / 60, y + height / 2);
      await page.mouse.down();
      await page.mouse.move(x + (width * 12.5) / 60, y + height / 2);
      await page.mouse.up();
      const spanOf = (url) => ['from', 'to'].map((name) => Date.parse(url.searchParams.get(name)));
      await page.waitForURL((url) => spanOf(url)[1] - spanOf(url)[0] === 7 * 60_000);
      // Earlier suites may have been running at that time.
      const [from, to] = spanOf(new URL(page.url()));
      const times = await page.locator('.timeline time').evaluateAll((all) => all.map((it) => Date.parse(it.dateTime)));
      assert.deepEqual(times.filter((ms) => ms < from || ms >= to), []);
      await page.getByRole('link', { name: 'Clear time range' }).click();
      await page.locator('.timeline li').first().waitFor();
    });
  },

  async 'a busy path takes only one line of the activity'() {
    await ask('POST', '/v1/znodes/activity-busy', 1);
    for (let value = 2; value < 16; value += 1) await ask('PUT', '/v1/znodes/activity-busy', value);
    await visit('ui/', async (page) => {
      const lines = page.locator('.timeline li', { hasText: 'activity-busy' }).filter({ hasNotText: 'created' });
      await lines.first().waitFor();
      assert.equal(await lines.count(), 1);
    });
  },

  async 'the chart has a time axis in the chosen time zone, and a legend with the colours of its bars'() {
    const test = async (page) => {
      const labels = page.locator('.axis text');
      await labels.first().waitFor();
      // Nepal is 5:45 ahead of UTC, so the same round times are at other positions.
      const read = () => labels.evaluateAll((all) => all.map((it) => [it.textContent, it.getAttribute('x')]));
      const local = await read();
      assert.ok(local.length >= 3, `the axis has ${local.length} labels`);
      for (const [time] of local) assert.match(time, /\d\d:\d[05]$/);
      await page.getByLabel('Time zone').selectOption('UTC');
      assert.notDeepEqual(await read(), local);

      const fill = (selector) => page.locator(selector).first().evaluate((it) => getComputedStyle(it).fill);
      for (const [kind, name] of [['came', 'Registered'], ['lost', 'Expired'], ['left', 'Deregistered']]) {
        assert.match(await page.locator(`.legend li:has(.${kind})`).innerText(), new RegExp(`^${name}`));
        assert.equal(await fill(`.legend .${kind}`), await fill(`.bars .${kind}`));
      }
    };
    await visit('ui/', test, { timezoneId: 'Asia/Kathmandu' });
  },

  async 'an incident leads with Acknowledge and the affected hosts, and offers to retire services last'() {
    await register('outage-a', '10.0.15.1', { zone: 'z15' });
    await register('outage-b', '10.0.15.2', { zone: 'z15' });
    // Unlike expirations, a removal is never merged with the incidents of other tests.
    await ask('POST', '/v1/deregister', { selector: { zone: 'z15' }, reason: 'a zone outage' });
    await visit('ui/?incident=outage-a', async (page) => {
      const incident = page.locator('.incidents details[open]');
      const retire = incident.locator('.retire button');
      await retire.nth(1).waitFor();
      const controls = await incident.locator('button, a').allInnerTexts();
      assert.equal(controls[0], 'Acknowledge');
      assert.deepEqual(controls.slice(1, 3).sort(), ['10.0.15.1', '10.0.15.2']);
      assert.deepEqual(controls.slice(-2), await retire.allInnerTexts());
      await retire.filter({ hasText: 'outage-b' }).click();
      const window = page.locator('#action');
      await window.locator('input[name=reason]').fill('it was decommissioned');
      await window.locator('button.main').click();
      await retire.filter({ hasText: 'outage-b' }).waitFor({ state: 'detached' });
    });
  },

  async 'a version says in words how many instances and how much traffic it has'() {
    for (const n of [1, 2, 3, 4]) await register('versioned', `10.0.16.${n}`, { version: n <= 2 ? '2.4.1' : '2.5.0' });
    await visit('ui/services?q=versioned', async (page) => {
      await serviceRow(page, 'versioned').getByText('2.4.1 (2 instances, 50% of traffic)').waitFor();
      await serviceRow(page, 'versioned').first().getByRole('link').click();
      await page.locator('.shares dt', { hasText: '2.4.1 (2 instances)' }).waitFor();
    });
  },

  async 'a notification replaces the previous one, and does not follow the user to other pages'() {
    for (const n of [1, 2]) await register('notified', `10.0.17.${n}`);
    await visit('ui/service?name=notified', async (page) => {
      const notes = page.locator('.notes p');
      await page.getByLabel('Select all').check();
      for (const weight of ['30', '40']) {
        const window = await act(page, 'Set weight…', 'a test');
        await window.locator('input[name=weight]').fill(weight);
        await submit(window, 'Set weight');
        await notes.filter({ hasText: `now have weight ${weight}` }).waitFor();
        assert.equal(await notes.count(), 1);
      }
      await page.getByRole('link', { name: 'Nodes', exact: true }).click();
      assert.equal(await notes.count(), 0);
      await page.goBack();
      await page.reload();
      await row(page, '10.0.17.1').waitFor();
      assert.equal(await notes.count(), 0);
    });
  },

  async 'the search understands what to do with a host'() {
    await visit('ui/', async (page) => {
      await page.keyboard.press('/');
      await page.keyboard.type('10.0.0.9');
      await page.locator('#results', { hasText: 'All instances on 10.0.0.9' }).waitFor();
      await page.locator('#search').fill('drain 10.0.0.9');
      await page.locator('#results', { hasText: 'Drain 10.0.0.9' }).waitFor();
      await page.keyboard.press('Enter');
      await page.locator('#action h2', { hasText: 'Drain 10.0.0.9' }).waitFor();
    });
  },

  async 'tables break no words, and names from right to left stay beside their addresses'() {
    const name = 'שלום';
    await register(name, '10.0.0.13');
    const policy = { pattern: '/services/**', mode: 'observe', allow: [{ what: 'register', who: ['10.0.0.0/8'] }], reason: 'a test' };
    await ask('PUT', '/v1/policies/admission/sensible', policy);
    await visit('ui/policies', async (page) => {
      const kind = row(page, 'sensible').locator('td').first();
      const lines = await kind.evaluate((cell) => {
        const range = document.createRange();
        range.selectNodeContents(cell.querySelector('div'));
        return new Set([...range.getClientRects()].map(({ top }) => top)).size;
      });
      assert.equal(lines, 1, 'a word has two lines');
    });
    await ask('DELETE', '/v1/policies/admission/sensible?reason=test');
    await visit('ui/services?q=10.0.0.13', async (page) => {
      const [address, service] = [row(page, '10.0.0.13').getByText('10.0.0.13:8080'), row(page, '10.0.0.13').getByText(name)];
      const [a, b] = [await address.boundingBox(), await service.boundingBox()];
      assert.ok(a.x + a.width <= b.x, 'the name is after the address');
    });
  },

  async 'on a phone, the buttons for selected instances stay on the screen'() {
    for (let n = 0; n < 20; n += 1) await register('tall', `10.0.8.${n + 1}`);
    const test = async (page) => {
      await row(page, '10.0.8.20').getByRole('checkbox').check();
      const button = await page.getByRole('button', { name: 'Drain…' }).boundingBox();
      assert.ok(button.y >= 0 && button.y + button.height <= PHONE.viewport.height, `it is at ${button.y}`);
    };
    await visit('ui/service?name=tall', test, PHONE);
  },

  async 'on a narrow phone, each zone has the same place on the cards of all services'() {
    const zones = Array.from({ length: 12 }, (_, n) => `europe-central-availability-zone-${n + 1}`);
    for (const [at, zone] of zones.entries()) await register('aligned-first', `10.0.11.${at + 1}`, { zone });
    for (const at of [4, 11]) await register('aligned-second', `10.0.12.${at}`, { zone: zones[at] });
    const test = async (page) => {
      const cells = async (name) => {
        await serviceRow(page, name).waitFor();
        return serviceRow(page, name).locator('td.share').evaluateAll((all) => all.map((it) => [it.dataset.name, it.getBoundingClientRect().x]));
      };
      const places = await cells('aligned-first');
      assert.deepEqual(places.map(([zone]) => zone), zones);
      assert.deepEqual(await cells('aligned-second'), places);
      const wide = await page.evaluate(() => [...document.querySelectorAll('td.share')].filter((it) => it.scrollWidth > it.clientWidth).length);
      assert.equal(wide, 0, 'names and counts stay in their columns');
    };
    await visit('ui/services?q=aligned&by=zone', test, { ...PHONE, viewport: { width: 360, height: 740 } });
  },

  async 'problems name the pages where the console shows more'() {
    const findings = [
      { urgency: 'warning', code: 'lag', message: 'nodes 1 and 2 lack up to 9 log entries', remedy: 'look at `roost status`' },
      { urgency: 'warning', code: 'quota', message: 'paths that exceed their quota: /a', remedy: "raise the quota with zkCli's `setquota`" },
      { urgency: 'notice', code: 'many_registrations', message: 'session 0x0100000000000001 has registered much', remedy: 'stop it' },
    ];
    await visit('ui/', async (page) => {
      await page.route('**/v1/cluster/checkup', (route) => route.fulfill({ json: { findings } }));
      await page.getByRole('button', { name: 'Check again' }).click();
      const problem = (text) => page.locator('.findings li', { hasText: text });
      const leadsTo = async (text, name, place) => assert.equal(await problem(text).getByRole('link', { name, exact: true }).getAttribute('href'), place);
      await leadsTo('log entries', 'Nodes 1 and 2', 'nodes');
      await leadsTo('log entries', 'open Nodes', 'nodes');
      await leadsTo('quota', 'open Tree', 'tree?path=%2Fzookeeper%2Fquota');
      await leadsTo('registered much', '0x0100000000000001', 'session?id=0x0100000000000001');
      assert.equal(await problem('quota').locator('code').innerText(), 'setquota');
    });
  },

  async 'a znode is created, changed, found and deleted'() {
    await visit('ui/tree', async (page) => {
      const window = page.locator('#action');
      await page.getByRole('button', { name: 'Create child…' }).click();
      await window.locator('input[name=name]').fill('note');
      await window.locator('textarea').fill('{"a": 1}');
      await submit(window, 'Create');
      await page.getByRole('link', { name: 'note', exact: true }).waitFor();
      await page.getByLabel('Search this subtree').fill('note');
      await row(page, '/note').getByRole('link').click();
      await page.getByRole('button', { name: 'Edit…' }).click();
      await window.locator('textarea').fill(MARKUP);
      await submit(window, 'Save');
      await page.locator('pre', { hasText: MARKUP }).waitFor();
      await page.getByRole('button', { name: 'Delete…' }).click();
      await submit(window, 'Delete');
      await undo(page, 'was deleted');
      await page.getByRole('link', { name: 'note', exact: true }).click();
      await page.locator('pre', { hasText: MARKUP }).waitFor();
      // The page may hear of the deletion before it leaves the znode.
    }, { expected: [/404 \(Not Found\)/] });
  },

  async 'a long list of children has pages'() {
    const names = Array.from({ length: 201 }, (_, n) => `child-${1_000 + n}`);
    await ask('POST', '/v1/znodes/long');
    await Promise.all(names.map((name) => ask('POST', `/v1/znodes/long/${name}`)));
    await visit('ui/tree?path=/long', async (page) => {
      const child = (name) => page.getByRole('link', { name, exact: true });
      await child('child-1199').waitFor();
      assert.equal(await child('child-1200').count(), 0);
      await page.getByRole('link', { name: 'Next' }).click();
      await child('child-1200').waitFor();
      await page.getByLabel('Start after name').fill('child-11');
      await page.keyboard.press('Enter');
      await child('child-1100').waitFor();
      assert.equal(await child('child-1099').count(), 0);
    });
  },

  async 'a policy is tried and set, and its end is undone'() {
    await visit('ui/policies', async (page) => {
      const window = await act(page, 'Set policy…', 'a test');
      await window.locator('input[name=name]').fill('half');
      await window.locator('textarea').fill('{"pattern": "/services/shop/providers/*", "weight": 50}');
      await window.getByText('2 instances').waitFor();
      await submit(window, 'Set policy');
      await row(page, 'half').getByRole('button', { name: 'Remove…' }).click();
      await window.locator('input[name=reason]').fill('the test is over');
      await submit(window, 'Remove');
      await row(page, 'half').waitFor({ state: 'detached' });
      // The keyboard goes on where the row was.
      await page.waitForFunction(() => document.activeElement.closest('main'));
      await undo(page, 'was removed');
      await row(page, 'half').waitFor();
    });
    await ask('DELETE', '/v1/policies/overrides/half?reason=test');
  },

  async 'times are in the zone that the menu names'() {
    const test = async (page) => {
      const [menu, time] = [page.getByLabel('Time zone'), row(page, '10.0.0.1').locator('.clock')];
      const local = await time.textContent();
      await menu.selectOption('UTC');
      assert.notEqual(await time.textContent(), local);
      await page.reload();
      assert.equal(await menu.inputValue(), 'utc');
    };
    await visit('ui/service?name=shop', test, { timezoneId: 'Asia/Tokyo' });
  },

  async 'the headline agrees with a later answer about problems'() {
    await visit('ui/', async (page) => {
      await page.locator('.registry', { hasText: 'is accepting writes' }).waitFor();
      const refusal = { urgency: 'critical', code: 'no_writes', message: 'the cluster accepts no writes: a test', remedy: 'wait' };
      await page.route('**/v1/cluster', () => undefined);
      await page.route('**/v1/cluster/checkup', (route) => route.fulfill({ json: { findings: [refusal] } }));
      await page.getByRole('button', { name: 'Check again' }).click();
      await page.locator('h1', { hasText: 'is not accepting writes' }).waitFor();
    });
  },

  async 'each page leads to the other nodes when its own does not answer'() {
    const test = async (page) => {
      const isKnown = () => performance.getEntriesByType('resource').some(({ name }) => name.endsWith('/v1/cluster'));
      await page.waitForFunction(isKnown);
      await page.context().setOffline(true);
      await page.locator('.banner').getByRole('link').nth(1).waitFor();
    };
    await visit('ui/audit', test, { expected: [/ERR_/] });
  },

  async 'slow answers delay no other part of a page, and a page without a connection goes on when it is back'() {
    await visit(
      'ui/nodes',
      async (page) => {
        // It is never answered.
        await page.route('**/v1/cluster/checkup', () => undefined);
        await page.getByRole('link', { name: 'Overview', exact: true }).click();
        await page.locator('h1', { hasText: /\d services?/ }).waitFor();
        await page.unrouteAll();
        await page.context().setOffline(true);
        await page.locator('.banner', { hasText: 'This node is not responding' }).waitFor();
        await page.context().setOffline(false);
        await page.locator('.banner').waitFor({ state: 'detached' });
      },
      { expected: [/ERR_/] },
    );
  },

  async 'a write whose response a proxy replaces with an error is applied once, and reported as done'() {
    await visit(
      'ui/tree',
      async (page) => {
        const statuses = [502, 404];
        const replaceResponse = async (route) => {
          await route.fetch();
          await route.fulfill({ status: statuses.shift(), body: 'The proxy has a problem.' });
        };
        await page.route('**/v1/znodes/proxied', replaceResponse, { times: statuses.length });

        await page.getByRole('button', { name: 'Create child…' }).click();
        await page.locator('#action input[name=name]').fill('proxied');
        await submit(page.locator('#action'), 'Create');
        assert.deepEqual(statuses, []);
        await ask('DELETE', '/v1/znodes/proxied');
      },
      { expected: [/status of (502|404)/] },
    );
  },

  async 'the stream of changes is opened again when its node hangs'() {
    await visit('ui/nodes', async (page) => {
      const stream = '**/v1/version/watch?*';
      await Promise.all([page.waitForResponse(stream), page.reload()]);
      await control('pause', 1);
      try {
        await page.waitForRequest(stream);
      } finally {
        await control('resume', 1);
        await control('start', 1);
      }
    }, { expected: [/status of 503/] });
  },

  async 'an answer that ends too early is asked for again'() {
    await visit('ui/nodes', async (page) => {
      const cut = (route) => route.fulfill({ contentType: 'application/json', body: '{"services": [' });
      // The error is shown only until a request succeeds, so all responses are cut until the test has seen it.
      await page.route('**/v1/overview?*', cut);
      await page.getByRole('link', { name: 'Services', exact: true }).click();
      await page.locator('main .panel', { hasText: 'cannot be reached' }).waitFor();
      await page.unrouteAll({ behavior: 'wait' });
      await serviceRow(page, 'shop').waitFor();
    });
  },

  async 'the search of the manual answers everyday questions'() {
    const questions = [...readFileSync(new URL('manual-questions.txt', import.meta.url), 'utf8').matchAll(/^(\w+)#(\S+) (.+)$/gm)];
    assert.ok(questions.length > 0);
    await visit('docs/', async (page) => {
      for (const [, name, anchor, question] of questions) {
        await page.getByLabel('Search the manual').fill(question);
        assert.equal(await page.locator('search a').first().getAttribute('href'), `${name}.html#${anchor}`, question);
      }
      await page.reload();
      await page.keyboard.press('/');
      await page.keyboard.type('How do I replace a dead node?');
      await page.keyboard.press('Enter');
      await page.waitForURL(/OPERATIONS\.html#replace-a-dead-machine$/);
    });
  },

  async 'the URLs that this and earlier releases print lead to their sections'() {
    await visit('docs/', async (page) => {
      for (const [printed, today] of [
        ['operations/CAPACITY.md#disk-space', 'CAPACITY.html#disk-space'],
        ['PROTECTION.md#name-a-service', 'POLICIES.html#name-a-service'],
        ['MEMBERSHIP_REFERENCE.html#zones', 'MEMBERSHIP.html#zones'],
        ['LIMITS.html#fair-sharing', 'OVERLOAD.html#fair-sharing'],
      ]) {
        await page.goto(`${NODES[0]}/docs/${printed}`, { waitUntil: 'commit' });
        await page.locator(`#${today.split('#')[1]}:target`).waitFor();
        await page.waitForURL(`${NODES[0]}/docs/${today}`);
      }
    });
  },

  async 'each page of the manual that the console names exists'() {
    await visit('ui/', async (page) => {
      const folder = await page.locator('link[href$="style.css"]').evaluate((link) => link.href.replace('style.css', ''));
      const sources = ['overview.js', 'nodes.js', 'parts.js', 'policies.js', 'services.js', 'text.js'].map(async (name) => (await fetch(folder + name)).text());
      const names = (await Promise.all(sources)).join().matchAll(/'([A-Z]+\.md)(?:#([\w-]+))?'/g);
      for (const [name, file, section] of names) {
        const answer = await fetch(`${NODES[0]}/docs/${file}`);
        const isThere = answer.ok && (!section || (await answer.text()).includes(`id="${section}"`));
        assert.ok(isThere, `${name} does not exist`);
      }
    });
  },

  async 'the keyboard selects and opens rows, and each control has a name'() {
    await visit('ui/service?name=shop', async (page) => {
      await row(page, '10.0.0.1').waitFor();
      for (const key of ['j', 'j', 'x']) await page.keyboard.press(key);
      await page.getByText('1 selected').waitFor();
      const nameless = await page.evaluate(() =>
        [...document.querySelectorAll('button, input, select, textarea, a[href]')]
          .filter((it) => !(it.ariaLabel || it.textContent.trim() || it.labels?.length || it.title))
          .map((it) => it.outerHTML),
      );
      assert.deepEqual(nameless, []);
      await page.keyboard.press('g');
      await page.keyboard.press('a');
      await page.waitForURL(/audit/);
    });
  },

  async 'all pages fit on a phone, and name their tables and groups of links'() {
    await register('com.example.inventory.reservations.InventoryReservationService', '10.0.14.1');
    for (const path of [...Object.values(PAGES), 'services?q=10.0.14.1']) {
      await visit(
        `ui/${path}`,
        async (page) => {
          await page.waitForFunction(() => !document.querySelector('main .waiting'));
          const surplus = await surplusOf(page);
          assert.ok(surplus <= 0, `${path} is ${surplus} px too wide`);
          assert.equal(await page.locator('nav:not([aria-label]), table:not([aria-label])').count(), 0, path);
        },
        PHONE,
      );
    }
  },

  async 'where logins are required, people log in, are refused, and see what they may not do'() {
    const [name] = process.env.ROOST_SUPER.split(':');
    const admin = { Authorization: `Basic ${btoa(process.env.ROOST_SUPER)}` };
    const password = 'correct horse battery';
    await ask('PUT', '/v1/access/users/ann', { password }, admin);
    await ask('PUT', '/v1/access/grants/readers', { may: 'read', pattern: '/services/**', to: ['user:ann'] }, admin);
    const policy = { pattern: '/services/shop/providers/*', weight: 100, reason: 'a test' };
    await ask('PUT', '/v1/policies/overrides/secret', policy, admin);
    await ask('PUT', '/v1/access/logins', { required: true }, admin);
    try {
      const logIn = async (page, user, secret) => {
        await page.getByLabel('Username').fill(user);
        await page.getByLabel('Password').fill(secret);
        await page.locator('form.login button').click();
      };
      const refusal = { expected: [/status of 40[13]/] };
      // Neither the login form nor logging out makes `roost doctor` report a rejected client.
      const denials = async () => (await ask('GET', '/v1/cluster/checkup', undefined, admin)).findings.filter(({ code }) => code === 'refused_clients');
      const counts = async () => JSON.stringify(await denials()).match(/not authenticated(; \d+ times)?/g);
      const before = await counts();
      await visit(
        'ui/',
        async (page) => {
          await logIn(page, name, process.env.ROOST_SUPER.split(':')[1]);
          await page.getByRole('button', { name: 'Log out' }).click();
          await page.getByLabel('Username').waitFor();
        },
        refusal,
      );
      assert.deepEqual(await counts(), before);
      await visit(
        'ui/service?name=shop',
        async (page) => {
          await logIn(page, 'ann', 'wrong');
          await page.getByRole('alert').waitFor();
          await logIn(page, 'ann', password);
          // She may read services, but no policies.
          await page.getByRole('link', { name: 'Policies', exact: true }).click();
          await page.getByText('hidden by your permissions').waitFor();
          assert.equal(await page.getByText('No custom policies are set').count(), 0);
          await page.goBack();
          await row(page, '10.0.0.1').getByRole('checkbox').check();
          const drain = page.getByRole('button', { name: 'Drain…' });
          assert.ok(await drain.isDisabled());
          assert.match(await drain.getAttribute('title'), /steer/);
          await row(page, '10.0.0.1').getByRole('link').first().click();
          await page.getByText('This instance is receiving traffic.').waitFor();
          assert.ok(await drain.isDisabled());
          await page.goBack();
          await ask('PUT', '/v1/access/grants/on-call', { may: 'steer', pattern: 'service:*', to: ['user:ann'] }, admin);
          await page.reload();
          await row(page, '10.0.0.1').getByRole('checkbox').check();
          assert.ok(await drain.isEnabled());
          await ask('PUT', '/v1/policies/overrides/slow', { service: 'shop', ip: '10.0.0.1', labels: { slow: 'yes' }, reason: 'it is slow' }, admin);
          await page.locator('.reason', { hasText: 'it is slow' }).getByRole('button', { name: 'Remove override…' }).click();
          await page.locator('#action input[name=reason]').fill('it is fast again');
          await submit(page.locator('#action'), 'Remove override');
          await page.getByRole('link', { name: 'Changes', exact: true }).click();
          await page.getByText('Only administrators can see changes to users').waitFor();
          await page.goBack();
          await page.getByRole('button', { name: 'Log out' }).click();
          await logIn(page, name, process.env.ROOST_SUPER.split(':')[1]);
          await row(page, '10.0.0.1').getByRole('checkbox').check();
          assert.ok(await page.getByRole('button', { name: 'Drain…' }).isEnabled());
          await page.getByRole('link', { name: 'Changes', exact: true }).click();
          await page.getByText('granted “steer” on service:* to user ann').waitFor();
          await page.goBack();
          // Another tab takes the login of this one.
          const other = await page.context().newPage();
          let hold;
          const held = new Promise((resolve) => (hold = async (route) => resolve({ route, response: await route.fetch() })));
          await other.route('**/v1/**', hold, { times: 1 });
          await other.goto(page.url());
          const late = await held;
          await other.waitForFunction(() => sessionStorage.getItem('roost-login'));
          // A request that was sent without the login is refused only now.
          const url = late.route.request().url();
          const again = other.waitForRequest((it) => it.url() === url && it.headers().authorization);
          await late.route.fulfill({ response: late.response });
          await again;
          await row(other, '10.0.0.1').waitFor();
        },
        refusal,
      );
    } finally {
      await ask('PUT', '/v1/access/logins', { required: false }, admin);
    }
  },

  async 'the page says which node is down, and goes on without a majority and without its own node'() {
    const expected = [/ERR_/, /status of 503/];
    await visit(
      'ui/',
      async (page) => {
        await page.getByText('All 3 nodes are reachable').waitFor();
        await control('kill', 3);
        await page.getByText('2 of 3 nodes are reachable').waitFor();
        assert.ok((await surplusOf(page)) <= 0, 'the reasons against a restart fit');
        await control('kill', 2);
        await page.locator('h1', { hasText: 'is not accepting writes' }).waitFor();
        await page.locator('.fresh', { hasText: 'stale' }).waitFor();
        await page.getByRole('link', { name: 'Nodes', exact: true }).click();
        await page.locator('.banner', { hasText: 'is not accepting writes' }).waitFor();
        await page.getByRole('link', { name: 'Overview', exact: true }).click();
        await control('kill', 1);
        await page.locator('.banner', { hasText: 'This node is not responding' }).waitFor();
        for (const server of [1, 2, 3]) await control('spawn', server);
        // The next suite needs all nodes to be serving, not just reachable.
        for (const server of [1, 2, 3]) await control('start', server);
        await page.getByText('All 3 nodes are reachable').waitFor();
      },
      { expected, viewport: { width: 1280, height: 800 } },
    );
  },
};

async function draw(folder) {
  mkdirSync(folder, { recursive: true });
  const first = (name) => process.env[name].split(',')[0];
  const close = await openShop({
    http: first('ROOST_HTTP'),
    consul: first('ROOST_CONSUL'),
    eureka: first('ROOST_EUREKA'),
    superuser: process.env.ROOST_SUPER,
  });
  await visit('ui/', (page) => page.locator('h1', { hasText: 'down' }).waitFor());
  const looks = { light: {}, dark: { colorScheme: 'dark' }, phone: PHONE, 'phone-dark': { ...PHONE, colorScheme: 'dark' } };
  // The overview comes last: then its charts have some points.
  for (const [name, path] of Object.entries(PAGES).reverse()) {
    for (const [look, options] of Object.entries(looks)) {
      const save = async (page) => {
        await page.waitForFunction(() => !document.querySelector('main .waiting'));
        await page.screenshot({ path: `${folder}/${name}-${look}.png`, fullPage: true });
      };
      // overview-light.png is docs/images/console.png.
      await visit(`ui/${path.replaceAll('shop', 'storefront').replace('10.0.0.1', '10.0.1.7') || '?incident=payments'}`, save, options);
    }
  }
  close();
}

if (process.env.ROOST_SCREENSHOTS) await draw(process.env.ROOST_SCREENSHOTS);

let [passed, failed] = [0, 0];
const wanted = Object.entries(tests).filter(([name]) => new RegExp(process.argv[2] ?? '').test(name));
for (const [name, test] of wanted) {
  try {
    await test();
    passed += 1;
    console.log(`ok ${name}`);
  } catch (error) {
    failed += 1;
    console.log(`FAILED ${name}: ${error.stack}`);
  }
}
await browser.close();
console.log(`${passed} passed, ${failed} failed`);
process.exitCode = failed ? 1 : 0;
