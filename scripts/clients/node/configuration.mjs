// The Configuration page of the web console in a real browser. The tests write and verify keys through the APIs of etcd, Consul and
// Nacos, as applications do. An argument selects tests by a part of their names. The last line is `N passed, N failed`.
//
// With ROOST_SCREENSHOTS=DIR, some tests save a picture of the page.

import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';

import { launchBrowser } from './browser.mjs';

const [HTTP, ETCD, CONSUL, NACOS] = ['HTTP', 'ETCD', 'CONSUL', 'NACOS'].map((name) => `http://${process.env[`ROOST_${name}`].split(',')[0]}`);
const PATIENCE_MS = 30_000;
// Long enough that no lease or session expires during the suite.
const TTL_S = 3_600;
const MARKUP = '<img src=x onerror=alert(1)>';
const NOT_FOUND = /404 \(Not Found\)/;

async function call(method, url, body) {
  const response = await fetch(url, { method, body });
  if (response.status === 404) return undefined;
  const bytes = Buffer.from(await response.arrayBuffer());
  assert.ok(response.ok, `${method} ${url}: ${bytes}`);
  return bytes;
}

const base64 = (data) => Buffer.from(data).toString('base64');

const etcd = {
  ask: async (path, request) => JSON.parse(await call('POST', `${ETCD}/v3/${path}`, JSON.stringify(request))),
  put: (key, value) => etcd.ask('kv/put', { key: base64(key), value: base64(value) }),
  entry: async (key) => (await etcd.ask('kv/range', { key: base64(key) })).kvs?.[0],
  get: async (key) => Buffer.from((await etcd.entry(key)).value ?? '', 'base64'),
};

const consul = {
  put: (key, value) => call('PUT', `${CONSUL}/v1/kv/${key}`, value),
  text: async (key) => (await call('GET', `${CONSUL}/v1/kv/${key}?raw`))?.toString(),
  entry: async (key) => JSON.parse(await call('GET', `${CONSUL}/v1/kv/${key}`))[0],
};

const nacosUrl = (fields) => `${NACOS}/nacos/v1/cs/configs?${new URLSearchParams({ group: 'PAGE', ...fields })}`;

const browser = await launchBrowser();

/** Opens a page of the console for a test. Fails on any message in the browser's console that is not `expected`. */
async function visit(name, params, test, expected = []) {
  const context = await browser.newContext({ viewport: { width: 1280, height: 900 } });
  context.setDefaultTimeout(PATIENCE_MS);
  const page = await context.newPage();

  const messages = [];
  // Other programs may add network interfaces to this machine.
  const note = (message) => [...expected, /ERR_NETWORK_CHANGED/].some((pattern) => pattern.test(message)) || messages.push(message);
  page.on('console', (message) => note(message.text()));
  page.on('pageerror', (error) => note(String(error.stack)));

  try {
    await page.goto(`${HTTP}/ui/${name}?${new URLSearchParams(params)}`);
    await test(page, page.locator('#action'));
    assert.deepEqual(messages, []);
  } finally {
    await context.close();
  }
}

const click = (within, name) => within.getByRole('button', { name, exact: true }).click();
const row = (page, key) => page.locator('main tbody tr', { hasText: key });
const shownValue = (page, text) => page.locator('pre.code', { hasText: text });

async function submit(dialog, name) {
  await click(dialog, name);
  await dialog.waitFor({ state: 'hidden' });
}

/** Opens the editor and replaces `from` with `to`, leaving the rest as the text field has it. */
async function edit(page, dialog, from, to) {
  await click(page, 'Edit…');
  const field = dialog.locator('textarea');
  await field.fill((await field.inputValue()).replace(from, to));
}

async function photograph(page, name) {
  if (process.env.ROOST_SCREENSHOTS) await page.screenshot({ path: `${process.env.ROOST_SCREENSHOTS}/configuration-${name}.png` });
}

const tests = {
  async 'the keys of all stores are listed under their own names, and found by their values'() {
    await etcd.put(`/page/list/${MARKUP}`, 'needle-1');
    await etcd.put(Buffer.from('/page/list/\xff', 'latin1'), 'needle-2');
    await consul.put('page/list/port', 'needle-3');
    await call('POST', nacosUrl({ tenant: 'staging', dataId: 'list.yaml', content: 'a: needle-4' }));

    await visit('configuration', { q: 'needle-' }, async (page) => {
      await row(page, 'PAGE/list.yaml').getByText('Nacos, namespace staging').waitFor();
      const names = ['page/list/port', `/page/list/${MARKUP}`, '/page/list/\\xff', 'PAGE/list.yaml'];
      assert.deepEqual(await page.locator('main tbody code').allInnerTexts(), names);
      await photograph(page, 'list');

      await page.getByLabel('Search keys and values').fill('NEEDLE-2');
      await row(page, 'page/list/port').waitFor({ state: 'detached' });
      await row(page, '\\xff').getByRole('link').click();
      await shownValue(page, 'needle-2').waitFor();
    });
  },

  async 'keys are browsed by folder, and a very long name is shortened'() {
    const long = `start-${'x'.repeat(500)}-end`;
    for (const key of ['db/host', 'db/pool/size', long]) await consul.put(`page/folders/${key}`, 'v');

    await visit('configuration', { store: 'consul', prefix: 'page/folders/' }, async (page) => {
      assert.match(await page.getByTitle(long).innerText(), /^start-x{34}…x{35}-end$/);
      await row(page, '2 keys').getByRole('link', { name: 'db/' }).click();
      await row(page, 'host').waitFor();
      assert.deepEqual(await page.locator('main tbody code').allInnerTexts(), ['pool/', 'host']);
      await photograph(page, 'folder');

      await page.locator('.breadcrumbs').getByRole('link', { name: 'folders/' }).click();
      await page.getByTitle(long).click();
      await shownValue(page, 'v').waitFor();
    });
  },

  async 'no page shows the stored form of a key'() {
    await etcd.put('/page/=odd/配置 🚀', 'v');
    const name = 'etcd:/page/=odd/配置 🚀';
    const { path } = JSON.parse(await call('GET', `${HTTP}/v1/key?${new URLSearchParams({ store: 'etcd', key: '/page/=odd/配置 🚀' })}`));

    await visit('tree', { path }, async (page) => {
      async function assertShows(text) {
        await page.locator('main').getByText(text).first().waitFor();
        assert.doesNotMatch(await page.locator('main').innerText(), /\^F0|\^3D|=配置/);
      }

      await assertShows('配置 🚀');
      for (const title of ['Overview', 'Changes', 'Audit']) {
        await page.getByRole('link', { name: title, exact: true }).click();
        await assertShows(name);
      }
      await page.getByRole('link', { name }).first().click();
      await assertShows('Revision');
    });
  },

  async 'an incident suggests a command that names an etcd registration by its key'() {
    const { ID: lease } = await etcd.ask('lease/grant', { TTL: TTL_S });
    await etcd.ask('kv/put', { key: base64('service/paged/1'), value: base64('10.0.30.1:80'), lease });
    const drain = (...options) => execFileSync('roost', ['-e', HTTP, 'drain', 'etcd:service/paged/1', ...options], { stdio: 'pipe' });
    drain('--force', '--no-wait', '--deadline', '10m', '--reason', 'a paged drain');

    await visit('overview', { incident: 'paged' }, async (page) => {
      const command = page.getByText("roost drain 'etcd:service/paged/1' --end");
      await command.waitFor();
      drain('--end');
      await command.waitFor({ state: 'detached' });
    });
    await etcd.ask('lease/revoke', { ID: lease });
  },

  async 'the editor highlights, grows, marks the line of an error, and asks before it discards edits'() {
    await consul.put('page/editor.json', JSON.stringify({ markup: MARKUP }));

    await visit('key', { store: 'consul', name: 'page/editor.json' }, async (page, dialog) => {
      const field = dialog.locator('textarea');
      const height = async () => (await dialog.locator('.prism-code-editor').boundingBox()).height;

      await click(page, 'Edit…');
      assert.equal(await dialog.locator('[data-token=string]').textContent(), `"${MARKUP}"`);
      await page.keyboard.press('Escape');
      await dialog.waitFor({ state: 'hidden' });

      await click(page, 'Edit…');
      const initialHeight = await height();
      const invalid = `[\n${'1,\n'.repeat(15)}oops,\n2\n]`;
      await field.fill(invalid);
      await dialog.getByText('(line 17)').waitFor();
      assert.equal(await dialog.locator('.pce-line.invalid').textContent(), 'oops,\n');
      assert.ok((await height()) > initialHeight);
      assert.equal((await dialog.locator('.pce-line').allTextContents()).join(''), `${invalid}\n`);

      // A browser would close the dialog at the second Escape, whatever the page does about `cancel`.
      for (const isAsking of [true, false, true]) {
        await page.keyboard.press('Escape');
        assert.equal(await dialog.getByText('Discard your unsaved changes?').isVisible(), isAsking);
      }
      assert.equal(await field.inputValue(), invalid);
      await submit(dialog, 'Discard');
    });
  },

  async 'typing after "Create key" names the key, in the current store and folder'() {
    for (const [params, expected] of [
      [{}, ['consul', 'new.json']],
      [{ store: 'etcd', prefix: 'typed/' }, ['etcd', 'typed/new.json']],
      [{ store: 'nacos' }, ['nacos', 'new.json']],
    ]) {
      await visit('configuration', params, async (page, dialog) => {
        await click(page, 'Create key…');
        await page.keyboard.type('new.json');
        const values = ['store', 'key'].map((name) => dialog.locator(`[name=${name}]`).inputValue());
        assert.deepEqual(await Promise.all(values), expected);
      });
    }
  },

  async 'the search box finds a key of any store by a part of its name'() {
    await consul.put('searched/port', '8080');
    await etcd.put('/searched/host', 'db-1');
    await visit('overview', {}, async (page) => {
      await page.locator('#search').fill('searched');
      await page.getByRole('option', { name: '/searched/host' }).waitFor();
      await page.locator('#search').fill('searched/port');
      await page.keyboard.press('Enter');
      await shownValue(page, '8080').waitFor();
    });
  },

  async 'a Nacos entry is created only once its YAML is valid'() {
    await visit('configuration', { store: 'nacos' }, async (page, dialog) => {
      await click(page, 'Create key…');
      await dialog.locator('input[name=key]').fill('PAGE/new.yaml');
      await dialog.locator('textarea').fill('a: 1\n b: 2\n');
      await dialog.getByText(/not valid YAML.*line 2/).waitFor();
      assert.equal(await dialog.locator('.pce-line.invalid').textContent(), ' b: 2\n');
      assert.ok(await dialog.getByRole('button', { name: 'Create' }).isDisabled());

      const valid = 'version: 1.10\n---\npassword: !secret db\n';
      await dialog.locator('textarea').fill(valid);
      await submit(dialog, 'Create');
      await shownValue(page, '1.10').waitFor();

      const response = await fetch(nacosUrl({ dataId: 'new.yaml' }));
      assert.deepEqual([await response.text(), response.headers.get('config-type')], [valid, 'yaml']);
    });
  },

  async 'an edit changes only what was edited, in the editor of keys and in that of znodes'() {
    const json = (pool) => `{\r\n  "id": 9007199254740993,\n  "price": 1.10,\r\n  "pool": ${pool}\r\n}`;
    await etcd.put('/page/exact', json(1));
    await call('POST', `${HTTP}/v1/znodes/page-exact`, json(1));

    await visit('key', { store: 'etcd', name: '/page/exact', as: 'json' }, async (page, dialog) => {
      await shownValue(page, '"id": 9007199254740993, "price": 1.10,').waitFor();
      await edit(page, dialog, '"pool": 1', '"pool": 2,');
      await dialog.getByText('not valid JSON').waitFor();

      await dialog.locator('textarea').fill(json(2));
      await dialog.locator('.diff ins', { hasText: '"pool": 2' }).waitFor();
      assert.equal(await dialog.locator('.diff ins, .diff del').count(), 2);
      await photograph(page, 'editor');
      await submit(dialog, 'Save');
      assert.equal(String(await etcd.get('/page/exact')), json(2));
    });

    await visit('tree', { path: '/page-exact' }, async (page, dialog) => {
      await shownValue(page, '"id": 9007199254740993, "price": 1.10,').waitFor();
      await edit(page, dialog, '"pool": 1', '"pool": 2');
      await submit(dialog, 'Save');
      assert.equal(String(await call('GET', `${HTTP}/v1/znodes/page-exact?raw=true`)), json(2));
    });
  },

  async 'a binary value is replaced with a file, and the undo restores its bytes'() {
    const [first, second] = [Buffer.from([0, 255, 13, 10]), Buffer.from([254, 13, 0])];
    await etcd.put('/page/binary', first);

    await visit('key', { store: 'etcd', name: '/page/binary' }, async (page, dialog) => {
      await shownValue(page, '00 ff 0d 0a').waitFor();
      assert.ok(await page.getByRole('button', { name: 'Edit…' }).isDisabled());

      await click(page, 'Upload…');
      await dialog.locator('input[type=file]').setInputFiles({ name: 'value', mimeType: 'application/octet-stream', buffer: second });
      await submit(dialog, 'Save');
      assert.deepEqual(await etcd.get('/page/binary'), second);

      await click(page.locator('.notes'), 'Undo');
      await page.getByText('Change undone.').waitFor();
      assert.deepEqual(await etcd.get('/page/binary'), first);
    });
  },

  async 'a change made after the diff was shown is not overwritten without confirmation'() {
    await consul.put('page/conflict', 'original');

    await visit('key', { store: 'consul', name: 'page/conflict' }, async (page, dialog) => {
      await edit(page, dialog, 'original', 'mine');
      await dialog.locator('.diff ins', { hasText: 'mine' }).waitFor();
      await consul.put('page/conflict', 'theirs');

      await click(dialog, 'Save');
      await dialog.locator('.diff ins', { hasText: 'theirs' }).waitFor();
      assert.equal(await consul.text('page/conflict'), 'theirs');
      assert.equal(await dialog.locator('textarea').inputValue(), 'mine');
      await photograph(page, 'conflict');

      await dialog.getByLabel('To confirm, type: overwrite').fill('overwrite');
      await submit(dialog, 'Save');
      assert.equal(await consul.text('page/conflict'), 'mine');
    }, [/412 \(Precondition Failed\)/]);
  },

  async 'versions have authors, and one is restored after the key was deleted'() {
    await consul.put('page/versions', 'pool = 1\r\n');
    await call('PUT', `${HTTP}/v1/key?store=consul&key=page/versions&reason=more+traffic`, 'pool = 2\r\n');

    await visit('key', { store: 'consul', name: 'page/versions' }, async (page, dialog) => {
      const version = (text) => page.locator('.key-versions li', { hasText: text });
      await click(version(/Changed by 127\.0\.0\.1 more traffic/), 'Changes');
      await page.locator('.key-versions del', { hasText: 'pool = 1' }).waitFor();
      await photograph(page, 'key');

      await click(page, 'Delete…');
      await submit(dialog, 'Delete');
      await page.getByText('This key does not exist.').waitFor();
      await version('Deleted by').waitFor();

      await click(version('Created by'), 'Restore…');
      await submit(dialog, 'Restore');
      assert.equal(await consul.text('page/versions'), 'pool = 1\r\n');
    }, [NOT_FOUND]);
  },

  async 'a Consul lock shows its holder, and an edit keeps the holder and the flags'() {
    const { ID: session } = JSON.parse(await call('PUT', `${CONSUL}/v1/session/create`, JSON.stringify({ Name: 'scheduler', TTL: `${TTL_S}s` })));
    await consul.put(`page/leader?acquire=${session}&flags=7`, 'a');

    await visit('key', { store: 'consul', name: 'page/leader' }, async (page, dialog) => {
      await page.getByText(`Held by session ${session} (scheduler)`).waitFor();
      await edit(page, dialog, 'a', 'b');
      await submit(dialog, 'Save');
      const { Session, Flags, Value } = await consul.entry('page/leader');
      assert.deepEqual([Session, Flags, Value], [session, 7, base64('b')]);
    });
    await call('PUT', `${CONSUL}/v1/session/destroy/${session}`);
  },

  async 'an etcd lock shows its holder and its watcher, who hears of an edit'() {
    const { ID: lease } = await etcd.ask('lease/grant', { TTL: TTL_S });
    const { key } = await etcd.ask('lock/lock', { name: base64('/page/lock'), lease });
    const watch = await fetch(`${ETCD}/v3/watch`, { method: 'POST', body: JSON.stringify({ create_request: { key } }) });
    const events = watch.body.pipeThrough(new TextDecoderStream()).getReader();
    let heard = '';
    const hear = async (text) => {
      while (!heard.includes(text)) heard += (await events.read()).value ?? assert.fail(`the watch has ended: ${heard}`);
    };
    await hear('"created"');

    const name = Buffer.from(key, 'base64').toString();
    await visit('key', { store: 'etcd', name }, async (page, dialog) => {
      await page.getByText(`Held by lease ${BigInt(lease).toString(16)}`).waitFor();
      await page.getByText('1 client is watching this key.').waitFor();
      await photograph(page, 'lock');

      await edit(page, dialog, '', 'note');
      await submit(dialog, 'Save');
      await hear(base64('note'));
      assert.equal((await etcd.entry(name)).lease, lease);
    });
    await events.cancel();
    await etcd.ask('lease/revoke', { ID: lease });
  },

  async 'a prefix is deleted after typing it, and the undo brings its keys back'() {
    for (const key of ['page/old/a', 'page/old/b/c', 'page/older']) await consul.put(key, key);

    await visit('configuration', { store: 'consul', prefix: 'page/old/' }, async (page, dialog) => {
      await click(page, 'Delete prefix…');
      await dialog.getByText('This will delete 2 keys').waitFor();
      await dialog.getByLabel('To confirm').fill('page/old/');
      await submit(dialog, 'Delete');
      assert.deepEqual([await consul.text('page/old/b/c'), await consul.text('page/older')], [undefined, 'page/older']);

      await click(page.locator('.notes'), 'Undo');
      await page.getByText('Change undone.').waitFor();
      assert.equal(await consul.text('page/old/b/c'), 'page/old/b/c');
    });
  },

  async 'the Tree page writes no znode that etcd clients would not see'() {
    await etcd.put('/page/tree/db', 'visible');

    await visit('tree', {}, async (page, dialog) => {
      await click(page, 'Create child…');
      await dialog.locator('input[name=name]').fill('etcd/invisible');
      await click(dialog, 'Create');
      await dialog.getByText(/etcd clients would not see this znode/i).waitFor();
      assert.equal(await call('GET', `${HTTP}/v1/znodes/etcd/invisible`), undefined);
    });

    await visit('tree', { path: '/etcd/^/page/tree' }, async (page) => {
      for (const name of ['Edit…', 'Create child…']) assert.ok(await page.getByRole('button', { name }).isDisabled(), name);
      await page.getByRole('link', { name: 'Open in Configuration' }).click();
      await page.locator('.breadcrumbs', { hasText: '/page/tree/' }).waitFor();
      await row(page, 'db').waitFor();
    });
  },
};

let [passed, failed] = [0, 0];
for (const [name, test] of Object.entries(tests).filter(([name]) => new RegExp(process.argv[2] ?? '').test(name))) {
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

// Later suites may use the same cluster.
for (const keys of ['consul&prefix=page/', 'etcd&prefix=/page/', 'nacos&prefix=PAGE/', 'nacos&namespace=staging&prefix=PAGE/']) {
  await call('DELETE', `${HTTP}/v1/keys?store=${keys}&force=true`);
}
await call('DELETE', `${HTTP}/v1/znodes/page-exact`);

console.log(`${passed} passed, ${failed} failed`);
// A failed test may have left a watch open.
process.exit(failed ? 1 : 0);
