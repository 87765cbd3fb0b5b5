// Opens a connection to whichever address of an endpoint accepts one first.
//
// Node.js can try several addresses itself, but it abandons each one when it starts the next, and cannot start before the
// lookup has ended.

import net from "node:net";
import tls from "node:tls";

import { hostOf } from "./names.js";

// How long an address has before the next one is tried too.
export const HEAD_START_MS = 100;
// A lookup gets a share of the call's remaining time, within bounds in ms, before the name's old addresses are tried. Only
// the name server can tell that the cluster at those addresses has been replaced, so a new lock or a write waits.
const LONG_SHARE = { fraction: 1 / 3, min: 500, max: 3_000 };
// Other requests only allow for a healthy name server. A signal can end them long before their deadline.
const SHORT_SHARE = { fraction: 1 / 10, min: 100, max: 300 };
// How long a TCP connection may take once its address is known. The kernel's own retries become too rare to notice that a
// partition has healed.
const CONNECT_MS = 3_000;
// The maximum size of the headers in a response from an old address.
const HEAD_BYTES_MAX = 65_536;

/** @typedef {import("./failures.js").Node} Node */

export class ConnectTimeout extends Error {}

/** @type {(socket: net.Socket, endpoint: string) => void} */
export function limitConnecting(socket, endpoint) {
  const timer = setTimeout(() => socket.destroy(new ConnectTimeout(`cannot connect to ${endpoint}`)), CONNECT_MS).unref();
  for (const event of ["connect", "close"]) socket.once(event, () => clearTimeout(timer));
}

/**
 * Returns an endpoint's addresses in the order in which to try them. The families alternate, and the avoided ones come last.
 *
 * @type {(addresses: string[], endpoint: string, avoided: Node[]) => string[]}
 */
export function inOrder(addresses, endpoint, avoided) {
  const counts = { 4: 0, 6: 0 };
  const turns = new Map(addresses.map(address => [address, counts[net.isIP(address)]++]));
  const rank = address => avoided.findLastIndex(node => node.endpoint === endpoint && node.address === address);
  return addresses.toSorted((a, b) => rank(a) - rank(b) || turns.get(a) - turns.get(b));
}

/**
 * Asks for the headers of /healthz, without credentials. A wrapped `http.request` could use another socket for that.
 *
 * @type {(socket: net.Socket, url: URL) => Promise<string>}
 */
function requestHead(socket, { host, pathname }) {
  return new Promise((resolve, reject) => {
    let head = "";
    const onData = piece => {
      head += piece.toString("latin1");
      if (head.length > HEAD_BYTES_MAX) return reject(new Error("the response is not HTTP"));
      if (!head.endsWith("\r\n\r\n")) return;
      socket.off("data", onData);
      resolve(head);
    };

    socket.on("data", onData).on("error", reject).once("close", () => reject(new Error("the connection was closed")));
    socket.write(`HEAD ${pathname.replace(/\/$/, "")}/healthz HTTP/1.1\r\nHost: ${host}\r\n\r\n`);
  });
}

/** Opens one connection. */
export class Dialer {
  /** @type {net.Socket | undefined} The winner. It is separate from its TLS socket, which cannot be reset. */
  tcp;
  #endpoint;
  #url;
  #names;
  #avoided;

  /** @type {string[]} The result of the previous lookup. */
  #old;
  /** @type {string[] | undefined} */
  #current;
  /** @type {Error | undefined} */
  #lookupError;
  #isLookupSlow = false;

  /** @type {Error | undefined} Why the latest address has failed. */
  #problem;
  #isClosed = false;
  /** Tells the race that something has changed. */
  #wake = () => {};

  /**
   * @param {import("./registry.js").Registry} registry
   * @param {Node} node If it has no address, all addresses of its name are tried.
   * @param {Node[]} avoided
   * @param {Pick<import("./connection.js").Request, "timeLeft" | "patienceLeft">} request
   */
  constructor({ urls, names }, { endpoint, address }, avoided, { timeLeft, patienceLeft }) {
    this.#endpoint = endpoint;
    this.#url = urls.get(endpoint);
    this.#names = names;
    this.#avoided = avoided;

    const host = address ?? hostOf(this.#url);
    this.#old = names.oldAddresses(host);
    if (this.#old.length) {
      const age = names.lookupAge(host);
      const share = ({ fraction, min, max }) => Math.min(Math.max((age + (timeLeft?.() ?? 0)) * fraction, min), max);
      const patience = Math.min(Math.max(age + (patienceLeft?.() ?? -Infinity), share(SHORT_SHARE)), share(LONG_SHARE));
      // If the event loop was blocked, the result may be waiting, and timers run before it is read.
      setTimeout(() => setImmediate(() => this.#stopWaitingForLookup()), Math.max(patience - age, 0)).unref();
    }

    names
      .lookUp(host)
      .then(addresses => (this.#current = addresses), error => (this.#lookupError = error))
      .then(() => this.#wake());
  }

  /**
   * Returns a socket for requests. Its TLS handshake may still be in progress.
   *
   * @param {tls.ConnectionOptions} options
   * @param {(address: string) => void} onReached Is told of an address that has accepted a connection.
   * @returns {Promise<net.Socket>}
   */
  async connect(options, onReached) {
    for (;;) {
      const address = await this.#race(options);
      onReached(address);
      const socket = this.#url.protocol === "https:" ? tls.connect({ ...options, socket: this.tcp }) : this.tcp;

      try {
        if (this.isOld(address)) await this.#verifyCluster(socket, address);
        return socket;
      } catch (error) {
        // The lookup may still confirm that address.
        this.#old = this.#old.filter(other => other !== address);
        this.#problem = error;
        socket.destroy();
      }
    }
  }

  /** @param {string} address */
  isOld(address) {
    return !this.#current?.includes(address);
  }

  close() {
    this.#isClosed = true;
    this.tcp?.destroy();
    this.#wake();
  }

  /** @type {(socket: net.Socket, address: string) => Promise<void>} */
  async #verifyCluster(socket, address) {
    const head = await requestHead(socket, this.#url);
    if (/^roost-cluster:(.*)/im.exec(head)?.[1].trim() !== this.#names.clusterId) {
      throw new Error(`${address} does not identify itself as a node of this cluster`);
    }
    if (/^HTTP\/1\.0|^connection:.*close/im.test(head)) throw new Error(`${address} has closed the connection`);
  }

  /**
   * Sets `tcp` to the first connection, closes the others, and returns its address.
   *
   * @type {(options: net.TcpNetConnectOpts) => Promise<string>}
   */
  async #race(options) {
    /** @type {Map<string, net.Socket>} */
    const sockets = new Map();
    // The latest socket, for as long as it has its head start.
    let leading;

    try {
      while (!this.#isClosed) {
        const open = [...sockets].filter(([, socket]) => !socket.destroyed);
        const [address, winner] = open.find(([, socket]) => !socket.connecting) ?? [];
        if (winner) {
          this.tcp = winner;
          return address;
        }

        const next = this.#candidates().find(candidate => !sockets.has(candidate));
        if (!next && !open.length && (this.#current || this.#lookupError)) throw this.#failure();
        if (next && (!leading || leading.destroyed)) {
          const socket = (leading = this.#open({ ...options, host: next }));
          sockets.set(next, socket);
          this.#afterHeadStart(() => leading === socket && (leading = undefined));
        }
        await new Promise(resolve => (this.#wake = resolve));
      }
      throw new Error("the connection is closed");
    } finally {
      for (const socket of sockets.values()) {
        if (socket !== this.tcp) socket.destroy();
      }
    }
  }

  #stopWaitingForLookup() {
    this.#isLookupSlow = true;
    this.#wake();
  }

  #candidates() {
    const fallback = this.#lookupError || this.#isLookupSlow ? this.#old : [];
    return inOrder(this.#current ?? fallback, this.#endpoint, this.#avoided);
  }

  /** @type {(options: net.TcpNetConnectOpts) => net.Socket} */
  #open(options) {
    const socket = net.connect(options).unref();
    limitConnecting(socket, this.#endpoint);
    socket.once("connect", () => this.#wake());
    return socket.on("error", error => {
      this.#problem = error;
      this.#wake();
    });
  }

  /** @param {() => void} action */
  #afterHeadStart(action) {
    setTimeout(() => {
      action();
      this.#wake();
    }, HEAD_START_MS).unref();
  }

  #failure() {
    if (!this.#lookupError || !this.#problem) return this.#lookupError ?? this.#problem;

    // The error has no code, because a stranger's certificate at an old address says nothing about the client's settings.
    const type = this.#problem instanceof ConnectTimeout ? ConnectTimeout : Error;
    return new type(`${this.#lookupError.message}; at its last address: ${this.#problem.code ?? this.#problem.message}`);
  }
}
