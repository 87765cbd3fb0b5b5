// What the streams of services and of followed znodes have in common: how they start, with or without a quorum.

import { now } from "./calls.js";
import { Connection } from "./connection.js";
import { RoostError, Unavailable } from "./errors.js";
import { EventParser } from "./events.js";
import { ANSWER_MS, EndOfStream, OPEN_MS, Stream, log } from "./stream.js";
import { findNewest } from "./survey.js";

// The keep-alive interval that the client requests, and how long a node that has agreed to it may be silent before it counts
// as hung. That leaves a second to reach another node within 5 s.
const KEEP_ALIVE_MS = 1_500;
const KEEP_ALIVE_TIMEOUT_MS = 4_000;
// How long any other node may be silent. It sends something at least every 10 s.
const SILENCE_MS = 25_000;
// A subscriber that may start from a stale state tries all endpoints within about this time. With the survey, it then takes
// less than 5 s to find a lone survivor.
const SEARCH_MS = 3_000;
// How long a state may be stale without a warning. It is a provider's default TTL.
const STALE_WARNING_MS = 15_000;
// A node ends a stream whose snapshot is unread after 120 s. Its first bytes reach the client some time into that period.
const SLOW_SNAPSHOT_MS = 100_000;

/** A node has given up on a client that receives its snapshot too slowly. The next one will probably do the same. */
class SlowSnapshot extends Error {}

/**
 * A stream that keeps the states of its subscribers up to date. A subclass has these methods:
 *
 * - `request()` returns the `method`, the `url`, and any `body` and `headers` for the current subscribers.
 * - `isAwaited()` returns whether a subscriber still waits for its first state.
 * - `acceptsStale()` returns whether a subscriber has no state yet, and may start from a stale one.
 * - `take(name, data)` handles an event, and throws if the response is of no further use.
 * - `reached(position)` notes that all changes up to a zxid have arrived.
 * - `forgetPosition()` makes the next request ask for whole states.
 * - `subjects()` returns the names of the subscribers that have a state. The others report an outage by throwing.
 */
export class Subscription extends Stream {
  /** Whether the current request asks for a stale state. */
  isFallback = false;
  #isOldCluster = false;
  /** @type {number | undefined} */
  #failingSince;
  /** @type {string | undefined} What the warning about the current outage has named, if there was one. */
  #warnedOf;
  #hasWarnedOfSnapshot = false;

  /**
   * @param {string} path
   * @param {import("./settings.js").Settings} settings
   */
  constructor(path, settings) {
    super(path, SILENCE_MS, settings);
    this.headers["Roost-Keep-Alive-Ms"] = KEEP_ALIVE_MS;
  }

  async run() {
    await super.run();
    this.registry.close();
  }

  async serve() {
    const reply = await this.#open();
    const { headers } = reply.body;
    this.node = reply.connection.node;

    // A zxid means nothing in another cluster, whose nodes send whole states instead. If this connection breaks before they
    // have arrived, the next one must ask for them again.
    const cluster = headers["roost-cluster"];
    this.#isOldCluster = !cluster && !this.headers["Roost-Cluster"];
    if (cluster && cluster !== this.headers["Roost-Cluster"]) {
      this.headers["Roost-Cluster"] = cluster;
      this.forgetPosition();
    }

    // Nodes before version 0.8.0 ignore the requested interval.
    const silence = headers["roost-keep-alive-ms"] ? KEEP_ALIVE_TIMEOUT_MS : SILENCE_MS;
    await this.#follow(reply, silence);
  }

  /**
   * Handles the events of a response, and throws the reason for its end.
   *
   * @type {(reply: {body: any, connection: Connection}, silence: number) => Promise<never>}
   */
  async #follow(reply, silence) {
    const { endpoint } = reply.connection.node;
    const parser = new EventParser();
    const handle = async ({ name, data, position }) => {
      if (!this.isClosed) await this.take(name, data);
      if (!this.isClosed && position !== undefined) this.reached(position);
      return this.isClosed;
    };

    try {
      await this.read(reply, silence, handle, parser);
      this.abandon(reply.connection);
      throw new EndOfStream(`${endpoint} has ended its answer`);
    } catch (error) {
      if (error instanceof RoostError || parser.unfinishedMs < SLOW_SNAPSHOT_MS) throw error;

      const problem = `the snapshot from ${endpoint} was still incomplete after ${Math.round(parser.unfinishedMs / 1_000)} s`;
      throw new SlowSnapshot(`${problem}, and a node allows 120 s for it: follow less data, or use a faster link`);
    }
  }

  /** @param {Error & {code?: string}} error */
  warnIfCutOff(error) {
    // This also concerns subscribers without a state, which may be waiting without a timeout.
    if (error instanceof SlowSnapshot && !this.#hasWarnedOfSnapshot) {
      this.#hasWarnedOfSnapshot = true;
      log(`a subscription cannot get its state, but the client keeps trying: ${error.message}`);
    }

    this.#failingSince ??= now();
    if (this.#warnedOf || now() - this.#failingSince < STALE_WARNING_MS) return;
    const [first, ...others] = this.subjects();
    if (!first) return;

    this.#warnedOf = others.length ? `${first} and ${others.length} more` : first;
    log(`the subscription to ${this.#warnedOf} is stale, but the client keeps trying: ${error.message || error.code}`);
  }

  /** Notes that a node with a quorum has confirmed the states. */
  noteCurrent() {
    if (this.#warnedOf) log(`the subscription to ${this.#warnedOf} is up to date again`);
    this.#failingSince = this.#warnedOf = undefined;
    this.#hasWarnedOfSnapshot = false;
  }

  async #open() {
    this.isFallback = false;
    let reply = await this.#ask(this.node);
    if (reply) return reply;

    // That node may be the only one that is cut off.
    const newest = await findNewest(this.registry);
    reply = await this.#ask(newest);
    if (reply) return reply;

    // Even the best node has no quorum, and an old state is better than none.
    this.isFallback = true;
    return this.#ask(newest);
  }

  /**
   * Opens the stream. Returns nothing if a node has no quorum, and a stale state would do.
   *
   * @param {import("./failures.js").Node} [node]
   */
  async #ask(node) {
    this.isOutdated = false;
    const { method, url, ...request } = this.request();
    const acceptsStale = this.acceptsStale();
    const fallsBack = error => acceptsStale && !this.isFallback && error.code === "no_leader";

    try {
      return await this.call(method, url, {
        ...request,
        isStream: true,
        // Nodes that do not name their cluster wait in silence for a position from another one.
        timeout: this.#isOldCluster ? ANSWER_MS : OPEN_MS,
        stagger: acceptsStale ? SEARCH_MS / Math.max(this.registry.endpoints.length - 1, 2) : ANSWER_MS,
        // The stream stays with the cluster that it reaches, and the name may have moved to another one.
        patientUntil: this.isAwaited() ? -Infinity : Infinity,
        firstRoute: node && new Connection(node),
        needsQuorum: !acceptsStale,
        onProblem: error => this.noteProblem(error) || fallsBack(error),
      });
    } catch (error) {
      if (this.#isOldCluster && error instanceof Unavailable && !error.cause) {
        this.#isOldCluster = false;
        this.forgetPosition();
      }
      if (!fallsBack(error)) throw error;
      return undefined;
    }
  }
}
