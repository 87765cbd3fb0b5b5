// The clients that cause the most work, as in `roost top`.

import { html } from './lib/lit-html.js';
import { table } from './parts.js';
import { bytes, number, text } from './text.js';

/**
 * @typedef {object} ClientLoad
 * @property {string} address
 * @property {?string} user
 * @property {number} requests
 * @property {number} work_us
 * @property {number} bytes
 * @property {number} stored_bytes
 * @property {number} waits
 * @property {number} sessions
 * @property {number} watches
 * @property {string[]} paths
 */

const words = text.heaviestClients;

/**
 * Shows the response of `GET /v1/cluster/clients`.
 *
 * @param {{clients: ClientLoad[], period_ms: number, missing_nodes: number[]}} heaviest
 * @returns {unknown} A template.
 */
export function clientsTable({ clients, period_ms: periodMs, missing_nodes: missing }) {
  /** @type {[string, (client: ClientLoad) => unknown, string?][]} */
  const columns = [
    [words.client, (client) => html`<b>${client.address}</b> ${client.user ?? ''}`, 'name'],
    [words.work, (client) => `${Math.floor(client.work_us / (10 * periodMs))}%`, 'number'],
    [words.requests, (client) => number(client.requests), 'number'],
    [words.waits, (client) => number(client.waits), 'number'],
    [words.bytes, (client) => bytes(client.bytes), 'number'],
    [words.stored, (client) => bytes(client.stored_bytes), 'number'],
    [words.sessions, (client) => number(client.sessions), 'number'],
    [words.watches, (client) => number(client.watches), 'number'],
    [words.paths, (client) => client.paths.slice(0, 2).map((path) => html`<div><code>${path}</code></div>`), 'long'],
  ];

  /** @type {(client: ClientLoad) => string} */
  const key = (client) => `${client.address} ${client.user}`;
  return html`
    ${table(columns, clients, { key, label: words.title })}
    ${missing.length ? html`<p class="quiet">${words.missing(missing)}</p>` : ''}`;
}
