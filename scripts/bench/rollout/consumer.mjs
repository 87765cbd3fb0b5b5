// Like consumer.py, with the JavaScript library: `consumer.mjs SERVICE INTERVAL_MS`.

import http from "node:http";
import { text } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";

import * as roost from "../../../clients/javascript/roost.js";

const [service, interval] = process.argv.slice(2);

/**
 * @param {object} provider
 * @param {AbortSignal} signal
 */
function get(provider, signal) {
  const options = { signal, agent: false, headers: { "User-Agent": "JavaScript" } };
  return new Promise((resolve, reject) => {
    http.get(`http://${provider}/`, options, response => resolve(text(response))).on("error", reject);
  });
}

for (;;) {
  const outcome = await roost.service(service).request(get, { attempts: 1 }).catch(String);
  console.log(`consumer: ${outcome}`);
  await sleep(Number(interval));
}
