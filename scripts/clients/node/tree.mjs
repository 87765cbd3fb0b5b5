// The JavaScript halves of the tests in ../python/tree.py. The arguments are a scenario, a fresh path and any endpoints.

import assert from "node:assert/strict";
import { readdirSync } from "node:fs";
import os from "node:os";
import { setTimeout as delay } from "node:timers/promises";

import * as roost from "roost-registry";

const PATIENCE_MS = 30_000;

const [scenario, path, endpoints] = process.argv.slice(2);
const name = path.slice(1);
const client = new roost.Client();

async function waitFor(condition) {
  for (const ends = Date.now() + PATIENCE_MS; !(await condition()); await delay(10)) {
    assert.ok(Date.now() < ends, `not in time: ${condition}`);
  }
}

async function take(changes, count) {
  const taken = [];
  while (taken.length < count) {
    const { kind, znode } = (await changes.next()).value;
    taken.push(`${kind} ${znode.name} ${znode.text}`);
  }
  return taken;
}

const scenarios = {
  async znodes() {
    const odd = `${path}/a b?#%+é`;
    await assert.rejects(client.create(odd), roost.NoNode);
    assert.equal(await client.create(odd, Buffer.of(255), { parents: true }), odd);
    assert.deepEqual((await client.get(odd)).data, Buffer.of(255));
    await assert.rejects(client.create(odd), roost.NodeExists);
    await assert.rejects(client.delete(path), roost.NotEmpty);

    assert.equal(await client.set(odd, "é", { version: 0 }), 1);
    await assert.rejects(client.delete(odd, { version: 0 }), roost.BadVersion);
    await assert.rejects(client.set(odd, "", 0), TypeError);
    await assert.rejects(client.get(`${path}/..`), TypeError);
    await assert.rejects(client.set(odd, Buffer.alloc(8 << 20)), { code: "too_large" });

    const create = { op: "create", path: `${path}/b`, data: "b" };
    await assert.rejects(client.multi([create, { op: "check", path: odd, version: 0 }]), { multiIndex: 1 });
    const [created] = await client.multi([create, { op: "delete", path: odd, version: 1 }]);
    assert.deepEqual(created, { path: create.path, version: 0 });

    await Promise.all(Array.from({ length: 100 }, () => client.create(`${path}/n-`, "", { sequential: true })));
    assert.equal((await client.children(path)).length, 101);
    assert.ok((await client.children("/")).includes(name));
  },

  async mistakenOptions() {
    await assert.rejects(client.create(path, "", { mode: "ephemeral" }), /unknown option "mode"/);
    await client.create(path, "kept");

    await assert.rejects(client.set(path, "", { expectedVersion: 7 }), /unknown option/);
    await assert.rejects(client.delete(path, { expectedVersion: 7 }), /unknown option/);
    await assert.rejects(client.multi([{ op: "delete", path, version: NaN }]), /must be an integer/);
    assert.equal((await client.get(path)).text, "kept");
  },

  async session() {
    await assert.rejects(client.create(path, "", { ephemeral: true }), /needs a session/);
    const session = await client.session();
    await session.multi([{ op: "create", path, ephemeral: true }]);
    assert.equal((await client.get(path)).stat.ephemeral_owner, session.id);

    await session.close();
    await assert.rejects(client.get(path), roost.NoNode);
    await assert.rejects(session.create(path), roost.SessionExpired);
  },

  async slowLoop() {
    await client.create(`${path}/a`, "old", { parents: true });
    const children = client.followChildren(path);
    const changes = children[Symbol.asyncIterator]();
    assert.deepEqual(await take(changes, 1), ["created a old"]);

    for (let batch = 0; batch < 10; batch++) {
      await client.multi(Array.from({ length: 1_000 }, (_, index) => ({ op: "create", path: `${path}/${batch}-${index}` })));
    }
    await client.set(`${path}/a`, "skipped");
    await client.delete(`${path}/a`);
    await client.create(`${path}/a`, "new");
    await waitFor(async () => (await children.get()).get("a")?.text === "new");

    assert.deepEqual((await take(changes, 10_002)).slice(-2), ["deleted a old", "created a new"]);
    assert.equal((await client.children(path)).length, 10_001);
  },

  async serviceChanges() {
    const changes = client.service(name).changes();
    const weights = async () => (await changes.next()).value?.map(({ weight }) => weight);
    assert.deepEqual(await weights(), []);

    const registration = await client.register(name, { port: 9001, weight: 1 });
    assert.deepEqual(await weights(), [1]);
    await registration.update({ weight: 2 });
    assert.deepEqual(await weights(), [2]);
    await registration.close();
    assert.deepEqual(await weights(), []);

    client.service(name).close();
    assert.equal(await weights(), undefined);
  },

  async balancer() {
    const balanced = new roost.Client({ endpoints });
    await balanced.create(`${path}/n-`, "", { sequential: true, parents: true });
    assert.equal((await client.children(path)).length, 1);

    const lock = await balanced.lock(`${path}/lock`);
    await lock.release();
    assert.equal(await client.followHolder(`${path}/lock`).get(), null);

    const registration = await balanced.register(name, { port: 9001, ttl: 600_000, timeout: PATIENCE_MS });
    await registration.close();
    await waitFor(async () => !(await client.service(name).providers()).length);
  },

  async unknownOutcome() {
    await assert.rejects(new roost.Client({ endpoints, timeout: 3_000 }).create(path), /may have been applied.*no_leader/);
    assert.equal((await client.get(path)).version, 0);
  },

  async wrongPort() {
    await assert.rejects(new roost.Client({ endpoints, timeout: 2_000 }).get(path), /404.*roost's HTTP port/);
  },

  async register() {
    const registration = await new roost.Client({ endpoints }).register(name, { port: 9001, timeout: PATIENCE_MS });
    console.log(registration.id);
    await registration.close();
  },

  async drain() {
    const registration = await new roost.Client({ endpoints }).register(name, { port: 9002, timeout: PATIENCE_MS });
    await registration.drain({ grace: 0 });
  },

  async settings() {
    // The environment describes another cluster, whose credentials cannot be read.
    Object.assign(process.env, { ROOST_ENDPOINTS: "ftp://", ROOST_AUTH_FILE: path });
    const own = new roost.Client({ endpoints: endpoints.split(",") });

    const registration = await own.register(name, { port: 9001 });
    assert.equal((await own.service(name).pick()).port, 9001);
    const lock = await own.lock(path, { value: "mine" });
    assert.equal(await own.followHolder(path).get(), "mine");
    await Promise.all([lock.release(), registration.close()]);
    await assert.rejects(new roost.Client({ endpoints, authFile: path }).get("/"), { code: "bad_credentials" });
  },

  async discarded() {
    const descriptors = () => readdirSync("/proc/self/fd").length;
    await client.create(path);
    const before = descriptors();

    for (let round = 1; round <= 20; round++) {
      await client.multi([{ op: "set", path, data: `${round}` }, { op: "create", path: `${path}/${round}` }]);
      assert.deepEqual(await Promise.all([roost.follow(path).get(), roost.follow(path).get()]), [`${round}`, `${round}`]);
      assert.equal((await roost.followChildren(path).get()).size, round);
    }
    assert.ok(descriptors() < before + 10);
  },

  async freeLocks() {
    for (let round = 0; round < 10; round++) {
      const lock = await new roost.Client({ endpoints }).lock(path, { ttl: 300_000, timeout: 0 });
      await lock.release();
    }
  },

  async attempt() {
    await assert.rejects(roost.lock(path, { timeout: 0 }), { code: "timeout" });
  },

  async waiter() {
    await (await roost.lock(path)).release();
  },

  async suspension() {
    const lock = await roost.lock(path, { ttl: 60_000 });
    const session = await client.session({ ttl: 60_000 });

    // A suspension advances the uptime, but neither the timers nor `performance.now()`.
    const { uptime } = os;
    os.uptime = () => uptime() + 60;
    assert.deepEqual([lock.held, session.alive], [false, false]);
    await Promise.all([lock.release(), session.close()]);
  },
};

await scenarios[scenario]();
