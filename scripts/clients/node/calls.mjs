// The JavaScript scenarios of ../python/calls.py. The arguments are a scenario, an endpoint, and usually a fresh path.

import assert from "node:assert/strict";
import { once } from "node:events";

import * as roost from "roost-registry";

const [scenario, endpoints, path] = process.argv.slice(2);
const client = new roost.Client({ endpoints, timeout: 600_000 });

async function input() {
  await once(process.stdin, "data");
  process.stdin.destroy();
}

function startWrites(writer, length, options) {
  return Array.from({ length }, (_, index) => writer.set(`/${index}`, "", options));
}

async function cancelOnRequest(writer, count) {
  const controller = new AbortController();
  const { signal } = controller;
  const calls = startWrites(writer, count, { signal });
  await input();
  controller.abort();

  calls.push(writer.create("/a", "", { signal }), writer.multi([], { signal }), writer.session({ signal }));
  for (const method of ["get", "children", "delete"]) calls.push(writer[method]("/a", { signal }));
  await Promise.all(calls.map(call => assert.rejects(call, { name: "AbortError" })));
}

const scenarios = {
  async expire() {
    const calls = startWrites(new roost.Client({ endpoints, timeout: 500 }), 320);
    // No further call may start before all deadlines have passed.
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 600);
    console.log("expired");
    await Promise.all([input(), ...calls.map(call => assert.rejects(call, roost.Unavailable))]);
  },

  batch: () => Promise.all(startWrites(new roost.Client({ endpoints, timeout: 4_000 }), 320)),

  cancel: () => cancelOnRequest(client, 60),

  abandon: () => cancelOnRequest(new roost.Client({ endpoints, ca: path, timeout: 600_000 }), 1),

  async write() {
    await client.set("/first", "");
    try {
      await client.set("/second", Buffer.alloc(Number(process.argv.at(-1))));
      console.log("applied");
    } catch (error) {
      assert.match(error.message, /^unreachable.*may have been applied/);
      console.log("unknown");
    }
  },

  async drain() {
    const registration = await client.register(path.slice(1), { port: 9001, timeout: 30_000 });
    await registration.drain({ grace: 0 });
  },

  async close() {
    await (await client.session()).close();
    console.log("closed");
    await input();
  },

  async fence() {
    const folder = `${path}-a b&+:é`;
    let lock = await client.lock(folder, { ttl: 600_000 });
    await lock.create(`${path}/a`, "", { parents: true });
    await lock.multi([{ op: "create", path: `${path}/b` }]);
    await lock.delete(`${path}/a`);
    assert.equal(await lock.set(path, "kept"), 1);
    await assert.rejects(lock.set(path, "", { version: 0 }), roost.BadVersion);
    assert.deepEqual([await lock.children(path), (await lock.get(path)).text], [["b"], "kept"]);

    await lock.release();
    await assert.rejects(lock.set(path, ""), { code: "lock_lost", outcomeUnknown: false });
    await assert.rejects(lock.get(path), roost.LockLost);

    for (const lateWrite of [
      () => lock.create(`${path}/c/d`, "", { parents: true }),
      () => lock.set(path, ""),
      () => lock.delete(`${path}/b`),
      () => lock.multi([{ op: "set", path }]),
    ]) {
      lock = await client.lock(folder, { ttl: 600_000 });
      await client.delete(`${folder}/${(await client.children(folder))[0]}`);
      assert.ok(lock.held);
      await assert.rejects(lateWrite, roost.LockLost);
      assert.ok(lock.signal.reason instanceof roost.LockLost);
      await lock.release();
    }
    assert.deepEqual([await client.children(path), (await client.get(path)).text], [["b"], "kept"]);
  },

  async interrupt() {
    const lock = await client.lock(`${path}-lock`, { ttl: 600_000 });
    const rejection = assert.rejects(lock.create(path), { code: "lock_lost", outcomeUnknown: true });
    await input();
    await Promise.all([lock.release(), rejection]);
  },
};

await scenarios[scenario]();
