// Warns if a provider's server does not listen at the address that it has registered.

import net from "node:net";
import { networkInterfaces } from "node:os";

import { now } from "./calls.js";
import { addressOf } from "./rules.js";
import { log } from "./stream.js";

const LOOPBACK_HOSTS = ["127.0.0.1", "::1"];
// How long a server may take to open its port.
const START_MS = 60_000;
// This machine accepts or refuses a connection at once, unless the server's backlog is full.
const PROBE_MS = 1_000;

/**
 * Returns whether this machine has an address.
 *
 * @param {string | undefined} address
 */
export function isHere(address) {
  const all = Object.values(networkInterfaces()).flat();
  return !address || address.startsWith("127.") || all.some(entry => entry.address === address);
}

/**
 * Probes an address until it has accepted a connection or caused a warning.
 *
 * This is limited to the machine's own addresses. A name or a gateway can lead consumers elsewhere than this process.
 */
export class AddressCheck {
  #subject;
  #host;
  #port;
  #isDue = true;
  /** @type {number | undefined} */
  #refusedSince;

  /**
   * @param {string} service
   * @param {string} host
   * @param {number} port
   */
  constructor(service, host, port) {
    this.#subject = `${service} is registered at ${addressOf({ host, port })}`;
    this.#host = host;
    this.#port = port;
  }

  async run() {
    if (!this.#isDue) return;
    this.#isDue = false;
    // A sandbox may forbid listing the machine's addresses.
    this.#isDue = await this.#check().catch(() => false);
  }

  /** Returns whether the server may still be starting. */
  async #check() {
    const isOwn = net.isIP(this.#host) && !LOOPBACK_HOSTS.includes(this.#host) && isHere(this.#host);
    if (!isOwn || !(await this.#isRefused())) return false;

    for (const host of LOOPBACK_HOSTS) {
      if ((await this.#connect(host)) !== "accepted") continue;
      // The server may have started since the first probe.
      if (await this.#isRefused()) {
        const problem = `refuses connections, although ${addressOf({ host, port: this.#port })} accepts them`;
        log(`${this.#subject}, which ${problem}. Make the server listen on ${net.isIPv6(this.#host) ? "::" : "0.0.0.0"}`);
      }
      return false;
    }

    this.#refusedSince ??= now();
    if (now() - this.#refusedSince < START_MS) return true;
    const remedy = "Check the port, and the address on which the server listens";
    log(`${this.#subject}, which has refused connections for ${START_MS / 1_000} s. ${remedy}`);
    return false;
  }

  async #isRefused() {
    return (await this.#connect(this.#host)) === "ECONNREFUSED";
  }

  /** @type {(host: string) => Promise<string>} */
  #connect(host) {
    return new Promise(resolve => {
      const socket = net.connect({ host, port: this.#port }).unref();
      socket.on("connect", () => resolve("accepted")).on("error", ({ code }) => resolve(code));
      socket.on("close", () => resolve("timeout"));

      // Unread data would reset the connection, which crashes a server that has no handler for errors.
      socket.resume().end();
      // If the event loop was blocked, the outcome may be waiting, and timers run before it is read.
      setTimeout(() => setImmediate(() => socket.destroy()), PROBE_MS).unref();
    });
  }
}
