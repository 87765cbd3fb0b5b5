// Writes through the JavaScript library for the chaos suite. ../python/chaos/writers.py describes its input and output.

import readline from "node:readline";
import * as roost from "roost-registry";

/** @type {Map<string, roost.Client>} */
const clients = new Map();

/**
 * @param {roost.Client} client
 * @param {{op: "set" | "create" | "delete", path: string, data: string, cancel_ms: number}} command
 * @returns {Promise<string>} The outcome.
 */
async function write(client, { op, path, data, cancel_ms }) {
  const signal = AbortSignal.timeout(cancel_ms);
  try {
    await (op === "delete" ? client.delete(path, { signal }) : client[op](path, data, { signal }));
    return "acknowledged";
  } catch (error) {
    if (error === signal.reason) return "cancelled";
    return error instanceof roost.Unavailable ? "unknown" : JSON.stringify(`${error}`);
  }
}

for await (const line of readline.createInterface({ input: process.stdin })) {
  const { writer, endpoints, timeout_ms: timeout, ...command } = JSON.parse(line);
  if (!clients.has(writer)) {
    clients.set(writer, new roost.Client({ endpoints, timeout, auth: process.env.ROOST_AUTH, ca: process.env.ROOST_CA }));
  }
  write(clients.get(writer), command).then(outcome => console.log(writer, outcome));
}
