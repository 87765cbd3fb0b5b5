// The JavaScript client of clients/javascript, installed from the checkout. The last line is `N passed, N failed`.

import assert from 'node:assert/strict';
import { execFile, execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { copyFileSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import http from 'node:http';
import https from 'node:https';
import { tmpdir } from 'node:os';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';

import * as roost from 'roost-registry';
import { Instances } from './node_modules/roost-registry/rules.js';

const CASES = JSON.parse(readFileSync(process.env.ROOST_CASES, 'utf8'));
const NODES = process.env.ROOST_HTTP.split(',');
const PATIENCE_MS = 30_000;
// The shortest that the servers grant, and one that leaves time to notice that a node hangs, also on a busy machine.
const TTL_MS_MIN = 4_000;
const TTL_MS = 8_000;

async function control(verb, server) {
  const answer = await fetch(`http://${process.env.ROOST_CONTROL}/${verb}?server=${server}`, { method: 'POST' });
  assert.equal(answer.status, 200, await answer.text());
}

/** Returns the incarnation of each provider, by id. */
async function listed(name, node = 0) {
  const answer = await fetch(`http://${NODES[node]}/v1/services/${name}`);
  const { providers = [] } = await answer.json();
  return Object.fromEntries(providers.map((one) => [one.id, one.incarnation]));
}

async function waitFor(isSo, what) {
  for (const ends = Date.now() + PATIENCE_MS; !(await isSo()); await sleep(10)) {
    assert.ok(Date.now() < ends, `not within ${PATIENCE_MS} ms: ${what}`);
  }
}

/** Runs servers that answer in this way, and a program. Clients that it makes at once use them, and these variables. */
async function withNodes(answer, program, { count = 1, port = 0, lost = [], renewed, version, tls, ...variables } = {}) {
  const servers = Array.from({ length: count }, (_, number) =>
    (tls ? https : http).createServer(tls ?? {}, async (request, response) => {
      let text = '';
      for await (const piece of request) text += piece;
      if (request.method === 'DELETE') return response.end();
      if (request.method === 'GET' && version) return version({ number, response, path: request.url });
      if (request.method === 'GET') return response.end('{"zxid": 9}');
      if (request.method === 'PUT') {
        if (renewed) return renewed({ number, response });
        // The tokens of sessions that have ended.
        const isLost = lost.includes(request.headers['roost-session']);
        return response.writeHead(isLost ? 410 : 200).end(isLost ? '{"code": "session_expired"}' : '{}');
      }
      answer({ number, response, path: request.url, headers: request.headers, body: text && JSON.parse(text) });
    }),
  );
  for (const server of servers) await once(server.listen(port, '127.0.0.1'), 'listening');
  const before = { ...process.env };
  const endpoints = servers.map((server) => `${tls ? 'https://' : ''}127.0.0.1:${server.address().port}`).join();
  Object.assign(process.env, { ROOST_ENDPOINTS: endpoints, ...variables });
  const running = program(servers);
  process.env = before;
  try {
    await running;
  } finally {
    for (const server of servers) server.close().closeAllConnections();
  }
}

const event = (name, data) => `event: ${name}\ndata: ${JSON.stringify(data)}\n\n`;

function registered({ body }, host = '10.0.0.1', token = 'a') {
  return event('registered', { id: `${host}:${body.port}`, host, session: '0x1', token, timeout_ms: 200 });
}

function snapshot({ body }, ...upsert) {
  const list = ({ name }) => event('snapshot', { service: name, namespace: '', to: 9, upsert, remove: [] });
  return body.services.map(list).join('');
}

/** Returns the list of the only service, with one instance. */
function listOf({ body }, zxid, id) {
  const instance = { id, path: id, host: id, port: 80, weight: 1, status: 'up', metadata: {}, incarnation: 1 };
  const list = { service: body.services[0].name, namespace: '', to: zxid, upsert: [instance], remove: [] };
  return `id: ${zxid}\n${event('snapshot', list)}`;
}

/** Plays a step of a case that all clients have in common. */
function play(instances, zxid, step) {
  const usual = { port: 80, weight: 1, status: 'up', metadata: {}, incarnation: 1, layout: 'roost' };
  const full = (one) => ({ ...usual, host: one.id, path: one.id, ...one });
  const found = (id) => [...instances.targets.values()].find(({ provider }) => provider.id === id).provider;
  const { at_ms: at, list, change = [], remove = [], silent, succeeded = [], failed = [], due, tried = [], turns } = step;
  if (list) instances.replace(zxid, list.map(full), at);
  if (change.length || remove.length) instances.change(zxid, change.map(full), remove, silent, at);
  if (step.confirmed === true) instances.resume(at);
  if (step.confirmed === false) instances.interrupt(at);
  instances.endGuard(at);
  for (const id of succeeded) instances.report(found(id), true, at);
  for (const id of failed) instances.report(found(id), false, at);
  if (due) assert.deepEqual(instances.due(at).map(({ id }) => id), due);
  if (!turns) return;
  const counts = {};
  const total = Object.values(turns).reduce((sum, it) => sum + it, 0);
  for (let random = 0; random < (total || 1); random++) {
    const picked = instances.choose(random, tried.map((id) => `${id}:80`));
    if (picked) counts[picked.id] = (counts[picked.id] ?? 0) + 1;
  }
  assert.deepEqual(counts, turns);
}

/** Follows a service at a name whose first address accepts no request. So many connections to it wait already. */
async function reachNextAddress(waiting) {
  const program = `
import socket, sys
while True:
  silent = socket.create_server(("127.0.0.2", 0), backlog=${waiting ? 0 : 100})
  try:
    socket.create_server(("127.0.0.1", silent.getsockname()[1])).close()
    break
  except OSError:
    silent.close()
waiting = [socket.socket() for _ in range(${waiting})]
for one in waiting:
  one.setblocking(False)
  one.connect_ex(silent.getsockname())
print(silent.getsockname()[1], flush=True)
sys.stdin.read()`;
  const silent = spawn('python3', ['-c', program], { stdio: ['pipe', 'pipe', 'inherit'] });
  const port = Number((await once(silent.stdout, 'data'))[0]);
  // It also has to end by itself, although it follows the service.
  const follow = `
import dns from 'node:dns';
import * as roost from 'roost-registry';
const addresses = ['127.0.0.2', '127.0.0.1'].map((address) => ({ address, family: 4 }));
dns.lookup = (name, options, done) => done(null, addresses);
console.log((await roost.service('js-addresses').pick()).id);`;
  const one = { id: 'a', path: 'a', host: 'a', port: 1, weight: 1, status: 'up', metadata: {}, incarnation: 1 };
  const answer = (request) => request.response.write(snapshot(request, one));
  const consume = async () => {
    // After 25 s of silence, it would give up the connection and end in any case.
    const options = { timeout: 20_000 };
    const { stdout } = await promisify(execFile)(process.execPath, ['--input-type=module', '-e', follow], options);
    assert.equal(stdout, 'a\n');
  };
  try {
    await withNodes(answer, consume, { port, ROOST_ENDPOINTS: `registry.example:${port}` });
  } finally {
    silent.stdin.end();
  }
}

// What nodes and proxies answer only in trouble, from servers of the tests.
const rareAnswers = {
  async 'a refusal counts if all nodes agree, and until the password is replaced'() {
    let [password, first] = ['Basic YW5uOm9uZQ==', undefined];
    const lost = [];
    const answer = (request) => {
      first ??= request.number;
      // The first node has lost its disk, and knows no user.
      if (request.number === first || request.headers.authorization !== password) {
        return request.response.writeHead(401).end('{"code": "auth_failed", "message": "the password is wrong"}');
      }
      request.response.write(registered(request, undefined, password));
    };
    const dir = mkdtempSync(`${tmpdir()}/login-`);
    writeFileSync(`${dir}/login`, 'ann:one\n');
    const program = async () => {
      const registration = await roost.register('js-login', { port: 9001 });
      lost.push(password);
      password = 'Basic YW5uOnR3bw==';
      await waitFor(() => registration.ended, 'the refusal');
      assert.equal(registration.ended.code, 'auth_failed');
      writeFileSync(`${dir}/login`, 'ann:two\n');
      await waitFor(() => !registration.ended, 'the registration');
      await registration.close();
    };
    await withNodes(answer, program, { count: 2, lost, ROOST_AUTH: '', ROOST_AUTH_FILE: `${dir}/login` });
    rmSync(dir, { recursive: true });
  },

  async 'whitespace around a token is ignored'() {
    const logins = new Set();
    const answer = (request) => {
      logins.add(request.headers.authorization);
      request.response.write(registered(request));
    };
    const dir = mkdtempSync(`${tmpdir()}/token-`);
    writeFileSync(`${dir}/token`, ' secret \n  \n');
    const program = async () => {
      const registration = await roost.register('js-token', { port: 9001 });
      assert.deepEqual([...logins], ['Bearer secret']);
      await registration.close();
    };
    await withNodes(answer, program, { count: 1, ROOST_AUTH: '', ROOST_AUTH_FILE: `${dir}/token` });
    rmSync(dir, { recursive: true });
  },

  async 'a registration comes back when the new authority is known'() {
    const dir = mkdtempSync(`${tmpdir()}/authority-`);
    // Both certificates have the same tickets, as at a proxy that keeps its keys.
    const ticketKeys = Buffer.alloc(48, 7);
    const [before, after] = ['old', 'new'].map((name) => {
      const create = (...kind) => execFileSync('roost', ['cert', ...kind, '--dir', `${dir}/${name}`]);
      create('ca');
      create('node', '127.0.0.1');
      const [cert, key] = ['crt', 'key'].map((ending) => readFileSync(`${dir}/${name}/127.0.0.1.${ending}`));
      return { cert, key, ticketKeys };
    });
    copyFileSync(`${dir}/old/ca.crt`, `${dir}/ca.crt`);
    const program = async ([server]) => {
      server.maxRequestsPerSocket = 1;
      const registration = await roost.register('js-authority', { port: 9001 });
      server.setSecureContext(after);
      await waitFor(() => registration.ended, 'the refusal');
      assert.equal(registration.ended.code, 'bad_certificate');
      copyFileSync(`${dir}/new/ca.crt`, `${dir}/ca.crt`);
      await waitFor(() => !registration.ended, 'the registration');
      await registration.close();
    };
    const answer = (request) => request.response.write(registered(request));
    await withNodes(answer, program, { tls: before, ROOST_CA: `${dir}/ca.crt` });
    rmSync(dir, { recursive: true });
  },

  async 'a program goes on without a registry, and registers later'() {
    let isAway = true;
    const paths = [];
    const answer = (request) => {
      paths.push(request.path);
      if (isAway) request.response.destroy();
      else request.response.write(registered(request));
    };
    await withNodes(answer, async () => {
      // A gateway has the registry below a path. An empty entry is none.
      process.env.ROOST_ENDPOINTS = `http://${process.env.ROOST_ENDPOINTS}/registry/,`;
      const registering = roost.register('js-late', { port: 9001 });
      const hasty = roost.register('js-hasty', { port: 1, timeout: 100 });
      await assert.rejects(hasty, { code: 'timeout' });
      const registration = await registering;
      assert.equal(registration.id, undefined);
      isAway = false;
      await waitFor(() => registration.id, 'the registration');
      assert.equal(paths.at(-1), '/registry/v1/services/js-late/live');
      await registration.close();
    });
  },

  async 'a program that waits only for the end of its registration goes on'() {
    const program = `
      import { once } from "node:events";
      import * as roost from "roost-registry";
      const registration = await roost.register("js-last", { port: 9001 });
      await once(process.stdin, "data");
      process.stdin.destroy();
      await registration.close();
      console.log("closed");`;
    let child;
    // The sign of life gets no answer.
    const renewed = () => child.stdin.write('\n');
    const answer = (request) => request.response.write(registered(request));
    await withNodes(answer, async () => {
      const running = promisify(execFile)(process.execPath, ['--input-type=module', '-e', program]);
      child = running.child;
      assert.equal((await running).stdout, 'closed\n');
    }, { renewed });
  },

  async 'a worker takes calls for a while although others go on with its registration'() {
    const answer = (request) => request.response.write(registered(request));
    await withNodes(answer, async () => {
      const registration = await roost.register('js-leaving', { port: 9001 });
      const { holders } = registration;
      const leave = holders.leave.bind(holders);
      holders.leave = () => leave() && false;
      const began = performance.now();
      await registration.drain({ grace: 1_000 });
      // Timers may be early by a millisecond.
      assert.ok(performance.now() - began >= 999);
    });
  },

  async 'endpoints that cannot be right are an error at once'() {
    for (const wrong of ['127.0.0.1:abc', 'ftp://127.0.0.1']) {
      const program = () => assert.rejects(roost.register('js-wrong', { port: 9001 }), { code: 'bad_endpoint' });
      await withNodes(undefined, program, { ROOST_ENDPOINTS: wrong });
    }
  },

  async 'the next address of a name is tried if the first one does not answer'() {
    // The system answers no connection beyond the queue. For a frozen node, it accepts connections.
    for (const waiting of [4, 0]) await reachNextAddress(waiting);
  },

  async 'credentials that cannot be read are an error at once'() {
    for (const variables of [{ ROOST_AUTH: '', ROOST_AUTH_FILE: '/nowhere' }, { ROOST_AUTH: 'two\nlines' }]) {
      const program = () => assert.rejects(roost.register('js-login', { port: 9001 }), { code: 'bad_credentials' });
      await withNodes(undefined, program, variables);
    }
  },

  async 'a registration survives whatever is answered'() {
    const unknown = event('ended', { code: 'outcome_unknown', message: 'the leader has changed' });
    const rare = {
      'an unknown outcome': (request) => request.response.end(registered(request) + unknown),
      'text as JSON': ({ response }) => response.writeHead(502).end('"Bad gateway"'),
      null: ({ response }) => response.writeHead(404).end('null'),
      'a page': ({ response }) => response.writeHead(403).end('<html>Forbidden</html>'),
      'a page instead of events': ({ response }) => response.end('<html>Welcome</html>'),
      'other events': ({ response }) => response.end(event('registered', null)),
      nothing: ({ response }) => response.writeHead(503).end(),
      'not even a status': ({ response }) => response.destroy(),
      'a redirection': ({ response }) => response.writeHead(302, { Location: 'http://127.0.0.1/login' }).end(),
      'half a chunk': ({ response }) => {
        response.write('event: ');
        response.socket.write('40\r\nalive', () => response.destroy());
      },
    };
    for (const [name, answerRarely] of Object.entries(rare)) {
      const keys = [];
      const answer = (request) => {
        keys.push(request.headers['idempotency-key']);
        if (keys.length === 2) return answerRarely(request);
        request.response.write(registered(request, undefined, `${keys.length}`));
      };
      await withNodes(answer, async () => {
        const registration = await roost.register('js-rare', { port: 9001, ttl: 1_000 });
        await waitFor(() => keys.length > 2 && !registration.ended, `another attempt after ${name}`);
        assert.equal(new Set(keys).size, 1);
        await registration.close();
        // The first session ends, and that of the rare answer.
      }, { lost: ['1', 'a'] });
    }
  },

  async 'a provider gets a new host only if its machine has a new address'() {
    const [asked, lost, hosts] = [[], [], ['10.0.0.1', '127.0.0.1', '10.0.0.2']];
    const answer = (request) => {
      asked.push(request);
      request.response.write(registered(request, request.body.host ?? hosts[asked.length - 1], `${asked.length}`));
    };
    await withNodes(answer, async () => {
      const registration = await roost.register('js-moved', { port: 9001 });
      lost.push('1');
      await waitFor(() => registration.token === '2', 'another connection');
      // An address for documentation, which no machine has.
      registration.address = '192.0.2.1';
      lost.push('2');
      await waitFor(() => registration.id === '10.0.0.2:9001', 'another registration');
      assert.deepEqual(asked.map(({ body }) => body.host), [undefined, '10.0.0.1', undefined]);
      await registration.close();
    }, { lost });
  },

  async 'a list of a cluster that has begun anew replaces the old one'() {
    let first;
    const answer = (request) => {
      // It waits for a state that it will not reach.
      if (request.body.services[0].since !== undefined) return;
      const statuses = first ? ['up'] : ['up', 'serving', 'starting', 'draining', 'out_of_service'];
      const one = { id: 'a', host: 'a', weight: 1, metadata: {}, incarnation: 1 };
      const instances = statuses.map((status, port) => ({ ...one, port, path: status, status }));
      request.response.write(`id: 9\n${snapshot(request, ...instances)}`);
      first ??= request.response;
    };
    await withNodes(answer, async () => {
      const service = roost.service('js-anew');
      assert.deepEqual((await service.providers()).map(({ status }) => status), ['up', 'serving']);
      first.destroy();
      await waitFor(async () => (await service.providers()).length === 1, 'the new list');
    });
  },

  async 'a list is stale until another node confirms it, and never gets older'() {
    const requests = [];
    let isHealed = false;
    const answer = (request) => {
      requests.push(request);
      if (isHealed) request.response.write(listOf(request, 12, 'b'));
      else if (requests.length === 1) request.response.write(listOf(request, 9, 'a'));
      else request.response.write(event('stale', { age_ms: null }) + listOf(request, 3, 'old'));
    };
    const program = async () => {
      const service = roost.service('js-stale');
      assert.deepEqual([(await service.pick()).id, service.stale], ['a', false]);
      requests[0].response.write(event('stale', { age_ms: 2500 }));
      await waitFor(() => requests.length > 2, 'the third connection');
      assert.deepEqual([(await service.pick()).id, service.stale], ['a', true]);
      assert.notEqual(requests[0].number, requests[1].number);
      isHealed = true;
      await waitFor(() => !service.stale, 'the confirmation');
      assert.equal((await service.pick()).id, 'b');
      service.close();
    };
    await withNodes(answer, program, { count: 2 });
  },

  async 'a node that has agreed to send keep-alives is left when it stays silent'() {
    const requests = [];
    const answer = (request) => {
      requests.push(request);
      request.response.setHeader('Roost-Keep-Alive-Ms', request.headers['roost-keep-alive-ms']);
      request.response.write(listOf(request, 8 + requests.length, requests.length === 1 ? 'a' : 'b'));
    };
    const program = async () => {
      const service = roost.service('js-hung');
      await service.pick();
      assert.equal(service.feed.reading.connection.socket.timeout, 4_000);
      await waitFor(async () => (await service.pick()).id === 'b', 'the list of the other node');
      assert.notEqual(requests[0].number, requests[1].number);
      service.close();
    };
    await withNodes(answer, program, { count: 2 });
  },

  async 'a position is only used in the cluster that it comes from'() {
    const resumed = [];
    const answer = (request) => {
      const { headers, body, response } = request;
      resumed.push([headers['roost-cluster'], body.services[0].since]);
      response.setHeader('Roost-Cluster', resumed.length === 1 ? 'old' : 'new');
      // The second connection breaks before its list.
      if (resumed.length === 1) response.end(listOf(request, 9, 'a'));
      else if (resumed.length === 2) response.end();
      else response.write(listOf(request, 20, 'b'));
    };
    await withNodes(answer, async () => {
      const service = roost.service('js-moved');
      await waitFor(async () => (await service.pick()).id === 'b', 'the list of the new cluster');
      assert.deepEqual(resumed, [[undefined, undefined], ['old', 9], ['new', undefined]]);
      service.close();
    });
  },

  async 'expired instances are not kept in strict mode'() {
    const requests = [];
    const answer = (request) => {
      requests.push(request);
      request.response.write(listOf(request, 9, 'a'));
    };
    await withNodes(answer, async () => {
      const service = roost.service('js-strict');
      assert.equal((await service.pick()).id, 'a');
      const removal = { to: 10, upsert: [], remove: ['a'], silent: ['a'], strict: true };
      requests[0].response.write(event('delta', { service: 'js-strict', namespace: '', ...removal }));
      await waitFor(() => service.instances.zxid === 10, 'the delta');
      assert.deepEqual(await service.providers(), []);
      service.close();
    });
  },

  async 'strict mode keeps expired instances only after an outage, and if stale lists are allowed'() {
    for (const [isOutage, allowStale] of [[false, true], [true, true], [true, false]]) {
      let count = 0;
      const removal = { service: 'js-heal', namespace: '', to: 10, upsert: [], remove: ['a'], silent: ['a'], strict: true };
      const answer = (request) => {
        if (count++) return request.response.write(event('delta', removal));
        request.response.write(listOf(request, 9, 'a') + (isOutage ? event('stale', { age_ms: 2500 }) : ''), () =>
          request.response.destroy(),
        );
      };
      await withNodes(answer, async () => {
        const service = roost.service('js-heal', { allowStale });
        await service.providers();
        await waitFor(() => service.instances.zxid === 10, 'the expiry');
        assert.deepEqual((await service.providers()).map(({ id }) => id), isOutage && allowStale ? ['a'] : []);
        service.close();
      });
    }
  },

  async 'a node without a quorum provides a first list that is marked as stale'() {
    let notice = event('stale', { age_ms: null });
    const answer = (request) => request.response.write(notice + listOf(request, 9, 'a'));
    await withNodes(answer, async () => {
      const service = roost.service('js-stale-first');
      assert.deepEqual([(await service.pick()).id, service.stale], ['a', true]);
      notice = '';
      await waitFor(() => !service.stale, 'the confirmation');
      service.close();
    });
  },

  async 'without a quorum, the first list comes from the newest node unless that is forbidden'() {
    let isHealed = false;
    const refuse = ({ response }) => response.writeHead(503, { 'Roost-Node': 1 }).end('{"code": "no_leader"}');
    // The third node hangs.
    const version = (request) => {
      if (request.number === 2) return;
      if (!isHealed && !request.path.endsWith('=stale')) return refuse(request);
      request.response.end(JSON.stringify({ zxid: 7 + request.number }));
    };
    const answer = (request) => {
      if (isHealed) return request.response.write(listOf(request, 9, 'current'));
      if (!request.path.endsWith('=stale')) return refuse(request);
      request.response.write(event('stale', { age_ms: 5000 }) + listOf(request, 7 + request.number, `node-${request.number}`));
    };
    const program = async () => {
      const strict = roost.service('js-outage', { allowStale: false });
      const service = roost.service('js-outage');
      const [confirmed, first] = [strict.pick(60_000), service.pick(60_000)];
      assert.deepEqual([(await first).id, service.stale], ['node-1', true]);
      isHealed = true;
      assert.equal((await confirmed).id, 'current');
      await waitFor(() => !service.stale, 'the confirmation');
      assert.equal((await service.pick()).id, 'current');
      strict.close();
      service.close();
    };
    await withNodes(answer, program, { count: 3, version });
  },

  async 'a subscriber keeps its position when a node is silent'() {
    const service = roost.service('js-queued');
    const resumed = [];
    const answer = (request) => {
      const { since } = request.body.services[0];
      if (since) resumed.push(since);
      else request.response.writeHead(200, { 'Roost-Cluster': 'same' }).end(listOf(request, 9 + resumed.length, 'a'));
    };

    await withNodes(answer, async () => {
      await service.pick();
      await waitFor(() => resumed.length >= 2, 'the attempt at another node');
      service.close();
    }, { count: 3 });
    assert.deepEqual(resumed.slice(0, 2), [9, 9]);
  },

  async 'a late heartbeat moves to another node without a new registration'() {
    let registrations = 0;
    let status = 200;
    const heartbeats = [];
    const answer = (request) => {
      registrations++;
      // The heartbeat's timeout also covers its connection, which must succeed on a busy machine.
      request.response.write(event('registered', { id: 'a', host: 'a', session: '0x1', token: 'a', timeout_ms: TTL_MS_MIN }));
    };
    const renewed = ({ number, response }) => {
      if (heartbeats.push(number) > 1) response.writeHead(status).end('{}');
    };

    await withNodes(answer, async () => {
      const registration = await roost.register('js-late-heartbeat', { port: 9001 });
      await waitFor(() => heartbeats.length > 1, 'another heartbeat');
      assert.notEqual(heartbeats[0], heartbeats[1]);
      assert.equal(registrations, 1);

      status = 410;
      await waitFor(() => registrations > 1, 'a registration after the expiry');
      await registration.close();
    }, { count: 3, renewed });
  },

  async 'a client comes back when a busy node says so'() {
    const asked = [];
    const answer = (request) => {
      asked.push(performance.now());
      if (asked.length > 2) return request.response.write(registered(request));
      // The client ignores a value that is not a number.
      const busy = { code: 'busy', message: '', retry_after_ms: asked.length === 1 ? 300 : 'soon' };
      request.response.writeHead(429, { 'Retry-After': '1' }).end(JSON.stringify(busy));
    };
    await withNodes(answer, async () => {
      const registration = await roost.register('js-busy', { port: 9001 });
      // Timers may be early by a millisecond.
      assert.ok(asked[1] - asked[0] >= 299 && asked[2] - asked[1] >= 999, `${asked}`);
      await registration.close();
    });
  },

  async 'clients of a node that stops do not come back all at once'() {
    const [streams, came] = [[], []];
    const answer = (request) => {
      request.response.write(snapshot(request));
      streams.push(request.response);
      if (streams.length > 12) came.push(Date.now());
    };
    await withNodes(answer, async () => {
      // Each client has one connection: a hundred services share it.
      const names = Array.from({ length: 1200 }, (_, number) => `js-many-${number}`);
      const following = names.map((name) => roost.service(name).providers());
      await Promise.all(following);
      assert.equal(streams.length, 12);
      for (const response of [...streams]) response.end();
      await waitFor(() => came.length === 12, 'the clients');
    });
    assert.ok(came[11] - came[0] > 100, `${came}`);
  },
};

const tests = {
  async 'providers are chosen as the cases say'() {
    for (const { name, strict = false, steps } of CASES) {
      const instances = new Instances();
      instances.isStrict = strict;
      steps.forEach((step, number) => {
        try {
          play(instances, number + 1, step);
        } catch (error) {
          throw new Error(`${name}, step ${number + 1}`, { cause: error });
        }
      });
    }
  },

  async 'calls and changes take at most twice the work in a large service'() {
    // Replaces ten instances between calls, in a service of which a third has expired and a third is failing. V8's coverage
    // counts the blocks that run, but only in code that is loaded later, so this needs a process of its own.
    const program = `
import { Session } from 'node:inspector/promises';
const session = new Session();
session.connect();
await session.post('Profiler.enable');
await session.post('Profiler.startPreciseCoverage', { callCount: true, detailed: true });
const { Instances } = await import('./node_modules/roost-registry/rules.js');

const member = (number) => ({ path: 'p' + number, host: 'h' + number, port: 80, weight: 1 + number, status: 'up' });
for (const size of [30, 3000]) {
  const members = Array.from({ length: size }, (_, number) => member(number));
  const instances = new Instances();
  instances.replace(1, members, 0);
  instances.change(2, [], members.slice(-size / 3).map(({ path }) => path), undefined, 0);
  const failing = instances.callable().slice(-size / 3);
  for (const provider of [...failing, ...failing, ...failing]) instances.report(provider, false, 0);

  await session.post('Profiler.takePreciseCoverage');
  for (let number = 0; number < 10; number++) {
    instances.isStrict = number >= 5;
    instances.change(3 + number, [member(size + number)], ['p' + number], undefined, 0);
    instances.endGuard(0);
    instances.due(0);
    const first = instances.choose(number * 7919);
    instances.report(first, false, 0);
    instances.report(instances.choose(number * 7919, [String(first)]), true, 0);
  }

  const { result } = await session.post('Profiler.takePreciseCoverage');
  const functions = result.filter(({ url }) => url.includes('roost-registry')).flatMap((script) => script.functions);
  console.log(functions.flatMap(({ ranges }) => ranges).reduce((sum, { count }) => sum + count, 0));
}`;
    const { stdout } = await promisify(execFile)(process.execPath, ['--input-type=module', '-e', program]);
    const [small, large] = stdout.split('\n').map(Number);
    assert.ok(small > 0 && large <= 2 * small, stdout);
  },

  async 'its version is that of the registry'() {
    const { version } = JSON.parse(readFileSync('node_modules/roost-registry/package.json', 'utf8'));
    const { stdout } = await promisify(execFile)('roost', ['--version']);
    assert.equal(stdout.trim(), `roost ${version}`);
  },

  async 'workers share a registration that ends with the last'() {
    const program = `
      import cluster from "node:cluster";
      import { once } from "node:events";
      import { createInterface } from "node:readline";
      import * as roost from "roost-registry";

      if (cluster.isWorker) {
        const registration = await roost.register("js-workers", { port: 9001 });
        process.on("message", () => registration.close().then(() => process.exit()));
        process.send("registered");
      } else {
        const workers = [];
        const add = async () => {
          const worker = cluster.fork();
          await once(worker, "message");
          workers.push(worker);
        };
        await Promise.all([add(), add()]);
        console.log("ready");
        for await (const line of createInterface({ input: process.stdin })) {
          const worker = workers.shift();
          if (line === "kill") worker.process.kill("SIGKILL");
          else worker.send("close");
          await once(worker, "exit");
          if (line !== "end") await add();
          console.log("done");
        }
      }`;
    const dir = mkdtempSync('workers-');
    writeFileSync(`${dir}/program.mjs`, program);
    const child = spawn(process.execPath, [`${dir}/program.mjs`], { stdio: ['pipe', 'pipe', 'inherit'] });
    const end = async (how) => {
      child.stdin.write(`${how}\n`);
      await once(child.stdout, 'data');
      return listed('js-workers');
    };
    try {
      await once(child.stdout, 'data');
      const before = await listed('js-workers');
      assert.equal(Object.keys(before).length, 1);
      for (const how of ['close', 'kill', 'end']) assert.deepEqual(await end(how), before, how);
      assert.deepEqual(await end('end'), {});
    } finally {
      child.stdin.end();
      await once(child, 'exit');
      rmSync(dir, { recursive: true });
    }
  },

  async 'processes share a registration that ends with the last'() {
    const program = `
      import { once } from "node:events";
      import * as roost from "roost-registry";
      const registration = await roost.register("js-processes", { port: 9001 });
      console.log("ready");
      await once(process.stdin, "data");
      await registration.close();
      process.exit();`;
    const begin = async () => {
      const stdio = ['pipe', 'pipe', 'inherit'];
      const child = spawn(process.execPath, ['--input-type=module', '-e', program], { stdio });
      await once(child.stdout, 'data');
      return child;
    };
    const children = await Promise.all([begin(), begin()]);
    const before = await listed('js-processes');
    assert.equal(Object.keys(before).length, 1);
    // Without `close`, its file stays. The third one continues the registration.
    for (const end of [(child) => child.kill('SIGKILL'), (child) => child.stdin.write('\n')]) {
      children.push(await begin());
      const child = children.shift();
      end(child);
      await once(child, 'exit');
      assert.deepEqual(await listed('js-processes'), before, 'no other registration, and none was missing');
    }
    for (const child of children) {
      child.stdin.write('\n');
      await once(child, 'exit');
    }
    assert.deepEqual(await listed('js-processes'), {});
  },

  async 'no call fails while a wiped cluster fills up again'() {
    const servers = Array.from({ length: 3 }, () => http.createServer((_, response) => response.end()));
    for (const server of servers) await once(server.listen(0, '127.0.0.1'), 'listening');
    const register = (server) => roost.register('js-wiped', { port: server.address().port, ttl: TTL_MS_MIN });
    const registrations = await Promise.all(servers.map(register));
    const service = roost.service('js-wiped');
    const isComplete = async () => (await service.providers()).length === 3;
    await waitFor(isComplete, 'all');
    let isOver = false;
    const call = async (provider, signal) => assert.equal((await fetch(`http://${provider}/`, { signal })).status, 200);
    const consuming = (async () => {
      while (!isOver) await service.request(call, { attempts: 1 });
    })();
    await control('wipe', 0);
    await waitFor(async () => Object.keys(await listed('js-wiped')).length === 3, 'all in the new cluster');
    await waitFor(isComplete, 'all again');
    isOver = true;
    await consuming;
    for (const registration of registrations) await registration.close();
    for (const server of servers) server.close().closeAllConnections();
  },

  async 'a running registration can change, be replaced and come back after a block'() {
    const options = { port: 9001, ttl: TTL_MS_MIN, metadata: { a: 'b' } };
    const first = await roost.register('js-changing', { ...options, status: 'starting' });
    const service = roost.service('js-changing');
    assert.equal((await service.providers()).length, 0);
    await first.update({ status: 'up', weight: 7 });
    await waitFor(async () => (await service.providers()).length === 1, 'the change');
    assert.deepEqual([(await service.pick()).weight, (await service.pick()).metadata], [7, { a: 'b' }]);
    await assert.rejects(first.update({ status: 'lazy' }), { code: 'bad_arguments' });
    const before = await listed('js-changing');
    const second = await roost.register('js-changing', { ...options, metadata: { a: 'c' } });
    await waitFor(async () => (await service.pick()).metadata.a === 'c', 'the other metadata');
    await first.close();
    assert.deepEqual(await listed('js-changing'), before);
    const body = JSON.stringify({ instance: second.id, services: ['js-changing'], block_ms: 2000 });
    assert.equal((await fetch(`http://${NODES[0]}/v1/deregister`, { method: 'POST', body })).status, 200);
    await waitFor(() => second.ended, 'the news');
    await waitFor(async () => Object.keys(await listed('js-changing')).length === 1, 'the end of the block');
    await second.drain({ grace: 0 });
    assert.deepEqual(await listed('js-changing'), {});
  },

  async 'a drained provider stays drained in a new session, but not after it was killed'() {
    const url = `http://${NODES[0]}/v1/services/js-drained`;
    const status = async () => (await (await fetch(url)).json()).providers[0].status;
    const drain = () => fetch(`${url}/providers/a/drain`, { method: 'POST', body: '{"wait":"none"}' });
    const program = `
      import * as roost from "roost-registry";
      await roost.register("js-drained", { port: 9001, id: "a", ttl: 4000 });
      await fetch("${url}/providers/a/drain", { method: "POST", body: '{"wait":"none"}' });
      process.kill(process.pid, "SIGKILL");`;
    // Its parent never reaps it, like the first process of a container without an init system.
    const command = ['-c', '"$@" & echo $!; exec cat', 'sh', process.execPath, '--input-type=module', '-e', program];
    const parent = spawn('sh', command, { stdio: ['pipe', 'pipe', 'inherit'] });
    let registration;
    try {
      const pid = Number(await once(parent.stdout, 'data'));
      await waitFor(() => readFileSync(`/proc/${pid}/stat`, 'utf8').includes(') Z '), 'the end of the first run');
      registration = await roost.register('js-drained', { port: 9001, id: 'a', ttl: 4000 });
    } finally {
      parent.stdin.end();
    }
    assert.equal(await status(), 'up');

    await registration.update({ weight: 7 });
    await drain();
    const { session, token } = registration;
    await registration.ask(token, 'DELETE', `/v1/sessions/${session}`);
    await waitFor(() => registration.session !== session, 'a new session');
    assert.equal(await status(), 'draining');
    await registration.close();
  },

  async 'a frozen program is removed and comes back'() {
    const program = `
      import * as roost from "roost-registry";
      const registration = await roost.register("js-frozen", { port: 9001, ttl: ${TTL_MS_MIN} });
      console.log("ready");
      setInterval(() => {}, 1000);`;
    const stdio = ['ignore', 'pipe', 'inherit'];
    const child = spawn(process.execPath, ['--input-type=module', '-e', program], { stdio });
    const isListed = async () => Object.keys(await listed('js-frozen')).length === 1;
    try {
      await once(child.stdout, 'data');
      assert.ok(await isListed());
      child.kill('SIGSTOP');
      await waitFor(async () => !(await isListed()), 'the removal');
      child.kill('SIGCONT');
      await waitFor(isListed, 'another registration');
    } finally {
      child.kill('SIGKILL');
    }
  },

  async 'a failed call goes to another provider, which is then preferred'() {
    const register = (port) => roost.register('js-calls', { port, group: `${port}` });
    const registrations = await Promise.all([9001, 9002].map(register));
    const [service, ports] = [roost.service('js-calls'), []];
    const call = async ({ port }) => {
      ports.push(port);
      if (port === 9001) throw new Error('it was killed');
      return port;
    };
    await waitFor(async () => (await service.providers()).length === 2, 'both');
    for (let time = 0; time < 40; time++) assert.equal(await service.request(call), 9002);
    assert.equal(ports.filter((port) => port === 9001).length, 3);
    const first = roost.service('js-calls', { group: '9001' });
    assert.deepEqual((await first.providers()).map(({ port }) => port), [9001]);
    const hangs = (_, signal) => new Promise((resolve) => signal.addEventListener('abort', resolve));
    await assert.rejects(first.request(hangs, { attempts: 1, timeout: 50 }), { code: 'timeout' });
    first.close();
    assert.equal((await first.pick()).port, 9001);
    for (const registration of registrations) await registration.close();
  },

  async 'a provider is registered until it is closed'() {
    const registration = await roost.register('js-open', { port: 9001, host: '::1', metadata: { zone: 'a' } });
    const found = await roost.service('js-open').pick();
    assert.deepEqual([`${found}`, found.metadata], ['[::1]:9001', { zone: 'a' }]);
    assert.deepEqual(Object.keys(await listed('js-open')), [registration.id]);
    assert.equal(roost.service('js-open'), roost.service('js-open'));
    await registration.close();
    assert.deepEqual(await listed('js-open'), {});
    await waitFor(async () => (await roost.service('js-open').providers()).length === 0, 'the news');
    await assert.rejects(roost.service('js-open').pick(), { code: 'no_provider' });
  },

  async 'a refusal is an error at once'() {
    await assert.rejects(roost.register('js-refused', { port: 70_000 }), { code: 'bad_arguments', status: 400 });
    for (let time = 0; time < 2; time++) {
      await assert.rejects(roost.service('a\0b').pick(), { code: 'bad_arguments' });
    }
  },

  async 'a program learns that an operator removed it'() {
    const registration = await roost.register('js-removed', { port: 9001, namespace: 'red' });
    const path = `/v1/ns/red/services/js-removed/providers/${registration.id}?force=true`;
    assert.equal((await fetch(`http://${NODES[0]}${path}`, { method: 'DELETE' })).status, 200);
    await waitFor(() => registration.ended, 'the news');
    assert.equal(registration.ended.code, 'deregistered');
    await registration.close();
  },

  async 'a program ends although it has not closed anything, and can start again'() {
    const program = `
      import * as roost from "roost-registry";
      await roost.register("js-ending", { port: 9001, ttl: ${TTL_MS_MIN} });
      console.log(String(await roost.service("js-ending").pick()));`;
    for (let time = 0; time < 2; time++) {
      const node = [process.execPath, ['--input-type=module', '-e', program], { timeout: 60_000 }];
      assert.equal((await promisify(execFile)(...node)).stdout, '127.0.0.1:9001\n');
    }
  },

  async 'neither side notices that nodes die or hang'() {
    const registration = await roost.register('js-steady', { port: 9001, ttl: TTL_MS });
    const before = await listed('js-steady');
    let [isOver, picked] = [false, 0];
    const consuming = (async () => {
      for (; !isOver; picked++, await sleep(5)) await roost.service('js-steady').pick();
    })();
    for (const [server, down, up] of [[1, 'pause', 'resume'], [2, 'kill', 'start'], [3, 'kill', 'start']]) {
      await control(down, server);
      // From the last failure on, longer than the registration lives without its client.
      const ends = Date.now() + (server < 3 ? TTL_MS / 2 : TTL_MS + 1_000);
      for (; Date.now() < ends; await sleep(100)) {
        assert.deepEqual(await listed('js-steady', server % 3), before);
      }
      await control(up, server);
    }
    isOver = true;
    await consuming;
    await registration.close();
    assert.deepEqual(await listed('js-steady'), {});
    assert.ok(picked > 100);
  },
};

let [passed, failed] = [0, 0];
async function runAll(group) {
  for (const [name, run] of Object.entries(group)) {
    const began = Date.now();
    let verdict = 'ok';
    await run().catch((error) => {
      verdict = 'FAILED';
      console.log(error);
    });
    verdict === 'ok' ? passed++ : failed++;
    console.log(`${verdict} ${name} (${((Date.now() - began) / 1000).toFixed(1)} s)`);
  }
}
await Promise.all([runAll(tests), runAll(rareAnswers)]);
console.log(`${passed} passed, ${failed} failed`);
process.exit(failed === 0 ? 0 : 1);
