// Performs the steps of ../python/behaviours.py with the JavaScript library. Each step and its outcome is one line of JSON.

import { createInterface } from "node:readline";

import * as roost from "roost-registry";

const PATIENCE_MS = 30_000;
const METHODS = { value: "follow", children: "followChildren", tree: "followTree", holder: "followHolder" };

let client, followed, loops, registration;

async function next(name, method) {
  loops[name] ??= followed[name][method]();
  return (await loops[name].next()).value;
}

const steps = {
  connect({ options }) {
    client = new roost.Client({ ...options, timeout: PATIENCE_MS });
    followed = {};
    loops = {};
  },

  close: () => client.close(),
  create: ({ path, data }) => client.create(path, data, { parents: true }),
  set: ({ path, data, ...options }) => client.set(path, data, options),
  delete: ({ path, ...options }) => client.delete(path, options),
  check: op => client.multi([{ op: "check", ...op }]),
  exists: async ({ path }) => (await client.exists(path))?.text,

  async follow({ name, kind, path, timeout = PATIENCE_MS / 1_000, allow_stale: allowStale }) {
    followed[name] = client[METHODS[kind]](path, { allowStale });
    if (timeout) await followed[name].get(timeout * 1_000);
  },

  get: ({ of }) => followed[of].get(),
  unfollow: ({ of }) => followed[of].close(),
  stale: ({ of }) => followed[of].stale,

  async next_state({ of }) {
    if (followed[of] instanceof roost.FollowedValue) return next(of, Symbol.asyncIterator);
    return Object.fromEntries([...(await next(of, "changes"))].map(([key, { text }]) => [key, text]));
  },

  async next_event({ of }) {
    const { kind, znode } = await next(of, Symbol.asyncIterator);
    return `${kind} ${znode.path}`;
  },

  // This is what `break` does. The object stays, as it would until the garbage collector runs.
  async discard({ of }) {
    await loops[of].return();
    delete loops[of];
  },

  async register({ name }) {
    registration = await client.register(name, { port: 9001, ttl: 600_000, timeout: PATIENCE_MS });
  },

  drain: () => registration.drain({ grace: 0 }),
  providers: async ({ name }) => (await client.service(name).providers(PATIENCE_MS)).length,
  lock: ({ path }) => client.lock(path, { ttl: 600_000 }),
  session: async ({ path }) => (await client.session({ ttl: 600_000 })).create(path, "", { ephemeral: true }),
};

for await (const line of createInterface({ input: process.stdin })) {
  const { do: action, ...step } = JSON.parse(line);
  try {
    console.log(JSON.stringify({ result: (await steps[action](step)) ?? null }));
  } catch (error) {
    console.log(JSON.stringify({ error: error.code ?? error.name, message: error.message }));
  }
}
