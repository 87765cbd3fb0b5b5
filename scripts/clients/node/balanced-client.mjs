// An application for ../python/balancers.py. It runs the commands on its input, and reports on its output.

import { createInterface } from 'node:readline';
import { setTimeout } from 'node:timers/promises';
import * as roost from 'roost-registry';

const [service, port, lockPath, ttlSeconds] = process.argv.slice(2);
const ttl = ttlSeconds * 1000;
let registration;
let lock;

const commands = {
  async register() {
    registration = await roost.register(service, { port: Number(port), ttl });
  },

  drain: () => registration.drain({ grace: 0 }),
  close: () => registration.close(),

  async acquire() {
    lock = await roost.lock(lockPath, { ttl });
    console.log('holding');
  },

  async release() {
    lock.signal.throwIfAborted();
    await lock.release();
  },

  async subscribe() {
    const subscription = roost.service(service);
    await subscription.providers(30_000);
    for (;;) {
      for (const instance of await subscription.providers()) {
        console.log(`${subscription.stale ? 'stale' : 'current'} ${instance}`);
      }
      await setTimeout(500);
    }
  },

  async tree() {
    const session = await new roost.Client().session({ ttl });
    await session.create(`/members/${service}/m-`, '', { ephemeral: true, sequential: true, parents: true });
    for await (const { kind, znode } of roost.followChildren(`/services/${service}/providers`)) {
      console.log(kind, znode.path);
    }
  },
};

for await (const command of createInterface({ input: process.stdin })) {
  commands[command]().then(() => console.log(`done: ${command}`));
}
