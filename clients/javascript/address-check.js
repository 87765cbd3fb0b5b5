// Warns if a provider's server does not listen at the address that it has registered.
//
// This reads the kernel's socket tables, because a connection that carries no request can crash a server. Without those tables,
// it reports nothing.

import { readFile } from "node:fs/promises";
import net from "node:net";
import { endianness, networkInterfaces } from "node:os";

import { now } from "./calls.js";
import { hostOf } from "./names.js";
import { addressOf } from "./rules.js";
import { log } from "./stream.js";

const LOOPBACK_HOSTS = ["127.0.0.1", "::1"];
// How long a server may take to open its port.
const START_MS = 60_000;
// The address and the port of a listening socket in the tables.
const LISTENER = /^ *\d+: (\w+):(\w+) \S+ 0A /gm;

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
 * Parses an address of the tables, which consists of 32-bit words in the machine's byte order.
 *
 * @param {string} hex
 */
function parseAddress(hex) {
  const bytes = Buffer.from(hex, "hex");
  if (endianness() === "LE") bytes.swap32();

  const digits = bytes.toString("hex");
  if (bytes.length === 4 || /^0{20}ffff/.test(digits)) return bytes.subarray(-4).join(".");
  return hostOf(new URL(`http://[${digits.match(/.{4}/g).join(":")}]`));
}

/**
 * Returns the addresses at which something listens on `port`. Throws if that is unknown.
 *
 * @param {number} port
 */
async function listenersOn(port) {
  const ipv4 = await readFile("/proc/net/tcp", "latin1");
  // This table is missing if IPv6 is disabled.
  const ipv6 = await readFile("/proc/net/tcp6", "latin1").catch(error => (error.code === "ENOENT" ? "" : Promise.reject(error)));

  const rows = [...ipv4.matchAll(LISTENER), ...ipv6.matchAll(LISTENER)];
  return rows.filter(row => parseInt(row[2], 16) === port).map(row => parseAddress(row[1]));
}

/**
 * Watches an address until something listens there, or it has caused a warning.
 *
 * This is limited to the machine's own addresses. A name or a gateway can lead consumers elsewhere than this process.
 */
export class AddressCheck {
  #subject;
  #host;
  #port;
  #isDue = true;
  /** @type {number | undefined} */
  #closedSince;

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
    // A sandbox may forbid listing the machine's addresses or sockets.
    this.#isDue = await this.#check().catch(() => false);
  }

  /** Returns whether the server may still be starting. */
  async #check() {
    const isOwn = net.isIP(this.#host) && !LOOPBACK_HOSTS.includes(this.#host) && isHere(this.#host);
    if (!isOwn) return false;

    const listeners = await listenersOn(this.#port);
    const wildcard = net.isIPv6(this.#host) ? "::" : "0.0.0.0";
    if (listeners.some(listener => [this.#host, wildcard, "::"].includes(listener))) return false;

    this.#closedSince ??= now();
    const loopback = LOOPBACK_HOSTS.find(host => listeners.includes(host));
    if (loopback) {
      const problem = `refuses connections, although ${addressOf({ host: loopback, port: this.#port })} accepts them`;
      this.#warn(problem, `Make the server listen on ${wildcard}`);
    } else if (now() - this.#closedSince >= START_MS) {
      const problem = `has refused connections for ${START_MS / 1_000} s`;
      this.#warn(problem, "Check the port, and the address on which the server listens");
    } else {
      return true;
    }
    return false;
  }

  /** @type {(problem: string, remedy: string) => void} */
  #warn(problem, remedy) {
    log(`${this.#subject}, which ${problem}. ${remedy}, unless a firewall rule forwards the port`);
  }
}
