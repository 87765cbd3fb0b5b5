// Lets many watches share a stream.
//
// A stream either starts with a snapshot of all its paths, or resumes all of them from one zxid. New watches therefore start
// on a feed of their own, where they cannot hold up the others. Once they have their state, they move to an older feed. That
// one resumes from the lowest position, and each watch skips the changes that it already has.
//
// A node refuses the whole stream if one path is denied. The feed then splits in halves, until that path is alone.
//
// A watch that needs every change has a feed to itself. A node may replace the changes of a whole stream with a snapshot: when
// the permissions of one path change, or when the stream resumes and one path keeps no history.

import { RoostError, isRefusal } from "./errors.js";
import { Subscription } from "./subscription.js";
import { affectedBy, canShare, isUrl, streamUrl, urlBytes } from "./target.js";

// A feed restarts for watches that come and go at most this often.
const RESTART_MS = 100;

/** @typedef {import("./watch.js").Watch} Watch */

/** @type {Set<Feed>} */
const feeds = new Set();

/** @type {(groups: Iterable<Set<Watch>>) => Watch[]} */
const flatten = groups => [...groups].flatMap(group => [...group]);

/** One stream, and the watches that it keeps up to date. */
export class Feed extends Subscription {
  hold = RESTART_MS;
  #allowsStale;
  /** @type {Map<string, Set<Watch>>} */
  #watches = new Map();
  #urlBytes = 0;
  /** Whether the feed has had no state yet, whether a node confirms it, and whether one of its paths may be denied. */
  #isNew = true;
  #isCurrent = false;
  #isRefused = false;
  /** False if its watch needs every change, or if a proxy has refused a longer URL. */
  #mayGrow = true;
  #failedAttempts = 0;

  /** @type {Map<string, Set<Watch>>} The watches in the current request. */
  #asked = new Map();
  /** @type {number | undefined} How far the current response has got. */
  #position;

  /**
   * @param {import("./settings.js").Settings} settings
   * @param {boolean} allowsStale
   */
  constructor(settings, allowsStale) {
    super("watch", settings);
    this.#allowsStale = allowsStale;
  }

  /**
   * Gives a watch without a position a feed.
   *
   * @param {Watch} watch
   */
  static start(watch) {
    // A stale state could be older than the one that the watch already has.
    const allowsStale = watch.allowsStale && !watch.hasState;
    const key = JSON.stringify(watch.settings);
    const isSuitable = feed => feed.#isNew && feed.#allowsStale === allowsStale && feed.#hasRoom(key, [watch.target]);

    const feed = (!watch.needsEveryChange && [...feeds].find(isSuitable)) || new Feed(watch.settings, allowsStale);
    feed.#mayGrow = !watch.needsEveryChange;
    feed.#add([watch]);
  }

  get #all() {
    return flatten(this.#watches.values());
  }

  /** @param {Watch[]} watches */
  #add(watches) {
    for (const watch of watches) {
      watch.feed?.remove(watch);
      watch.feed = this;
      if (!this.#watches.has(watch.target)) this.#urlBytes += urlBytes([watch.target]);
      this.#watches.set(watch.target, (this.#watches.get(watch.target) ?? new Set()).add(watch));
    }
    feeds.add(this);
    this.launch();
  }

  /**
   * The watch's path stays in the request until the next connection, so that the other watches are not interrupted.
   *
   * @param {Watch} watch
   */
  remove(watch) {
    const { target } = watch;
    watch.feed = undefined;
    this.#asked.get(target)?.delete(watch);
    this.#watches.get(target).delete(watch);
    if (this.#watches.get(target).size) return;

    this.#watches.delete(target);
    this.#urlBytes -= urlBytes([target]);
    if (!this.#watches.size) {
      feeds.delete(this);
      this.stop();
    }
  }

  /** @type {(key: string, targets: string[]) => boolean} */
  #hasRoom(key, targets) {
    return this.#mayGrow && !this.#isRefused && this.registry.key === key && canShare(this.#watches, this.#urlBytes, targets);
  }

  isAwaited() {
    return this.#all.some(({ hasState }) => !hasState);
  }

  acceptsStale() {
    return this.#allowsStale && this.#isNew;
  }

  request() {
    if (this.isClosed) throw new Error("all watches are closed");
    const watches = this.#all;
    this.#asked = new Map([...this.#watches].map(([target, group]) => [target, new Set(group)]));

    // After a failure, a snapshot is the quickest way to the current state, unless somebody needs every change.
    const headers = { ...this.headers };
    const isResumed = this.#isCurrent || watches.some(watch => watch.needsEveryChange);
    if (isResumed && watches.every(({ position, target }) => position !== undefined && !isUrl(target))) {
      headers["Last-Event-ID"] = watches.reduce((lowest, { position }) => Math.min(lowest, position), Infinity);
    }

    // A node without a quorum could start from a state that is older than the last one.
    const url = `${streamUrl([...this.#asked.keys()])}&consistency=${this.isFallback ? "stale" : "linearizable"}`;
    return { method: "GET", url, headers };
  }

  async serve() {
    // The watches that a program starts together share the first request.
    await undefined;
    this.#position = undefined;
    await super.serve().finally(() => this.#savePosition());
  }

  #savePosition() {
    if (this.#position === undefined) return;
    for (const watch of flatten(this.#asked.values())) watch.position = Math.max(watch.position ?? 0, this.#position);
  }

  /** @type {(name: string, data: any) => void} */
  take(name, data) {
    if (name === "stale" && !this.isFallback) throw new RoostError("stale", "the node has lost its quorum", 0, true);

    if (name === "change") {
      this.#dispatch(data.zxid, data.changes);
    } else if (name === "snapshot") {
      for (const [index, group] of [...this.#asked.values()].entries()) {
        for (const watch of group) {
          watch.position = data.zxid;
          watch.replace(data.watches[index].znodes);
        }
      }
    } else if (name === "message") {
      const value = "holder" in data ? data.holder && (data.holder.value ?? { data: "" }) : data.value;
      for (const watch of flatten(this.#asked.values())) watch.replace(value ? [value] : []);
      // The stream of a key or a lock has no zxids.
      this.reached(0);
    }
  }

  /**
   * Gives each watch its part of a transaction at once.
   *
   * @type {(zxid: number, changes: any[]) => void}
   */
  #dispatch(zxid, changes) {
    const parts = new Map();
    for (const change of changes) {
      for (const target of affectedBy(change.path).filter(target => this.#asked.has(target))) {
        if (!parts.has(target)) parts.set(target, []);
        parts.get(target).push(change);
      }
    }

    for (const [target, part] of parts) {
      for (const watch of this.#asked.get(target)) {
        if (zxid > watch.position) watch.apply(part);
      }
    }
  }

  /** @param {number} position */
  reached(position) {
    const isFirst = this.#position === undefined;
    this.#position = position;
    if (!isFirst) return;

    this.#savePosition();
    this.#isNew = this.#isRefused = false;
    this.#isCurrent = !this.isFallback;
    for (const watch of flatten(this.#asked.values())) watch.confirm(this.#isCurrent);

    // Some watches may have come too late for the snapshot.
    for (const watch of this.#all) {
      if (watch.position === undefined) Feed.start(watch);
    }
    const other = !this.isClosed && [...feeds].find(feed => feed.#canTakeOver(this));
    if (other) {
      other.#add(this.#all);
      other.outdate();
    }

    if (this.isFallback) throw new RoostError("stale", "the node has no quorum", 0, true);
    this.noteCurrent();
  }

  subjects() {
    return this.#all.filter(({ hasState }) => hasState).map(({ target }) => target);
  }

  /** @param {Feed} feed */
  #canTakeOver(feed) {
    return (
      feed !== this &&
      feed.#mayGrow &&
      !this.#isNew &&
      this.#isCurrent === feed.#isCurrent &&
      this.headers["Roost-Cluster"] === feed.headers["Roost-Cluster"] &&
      this.#hasRoom(feed.registry.key, [...feed.#watches.keys()])
    );
  }

  forgetPosition() {
    for (const watch of this.#all) watch.position = undefined;
  }

  lost() {
    this.#isCurrent = false;
    for (const watch of this.#all) watch.isCurrent = false;
  }

  /** @param {any} error */
  #shouldSplit(error) {
    // Wrong credentials and certificates affect all paths alike.
    return Math.max(this.#watches.size, this.#asked.size) > 1 && isRefusal(error) && ![0, 401].includes(error.status);
  }

  /** @param {Error} error */
  noteProblem(error) {
    super.noteProblem(error);

    // Once every node has failed, there is no point in waiting for a newer state. One endpoint may stand for several.
    if (++this.#failedAttempts >= Math.max(this.registry.endpoints.length, 3)) {
      for (const watch of this.#all) watch.endRefresh();
    }
    // The other paths should not have to wait until all nodes agree.
    return this.#shouldSplit(error);
  }

  /** @param {RoostError} error */
  refused(error) {
    if (this.#shouldSplit(error)) return this.#split(error.code !== "refused");

    // The feed keeps trying, because a permission may be granted again.
    this.#isRefused = true;
    for (const watch of flatten(this.#asked.values())) watch.refuse(error);
  }

  /** @param {boolean} mayGrow */
  #split(mayGrow) {
    const groups = [...this.#watches.values()];
    for (const half of [groups.splice(0, groups.length / 2), groups].filter(({ length }) => length)) {
      const feed = new Feed(this.registry.settings, this.#allowsStale);
      feed.headers = { ...this.headers };
      feed.#isNew = this.#isNew;
      feed.#isRefused = true;
      feed.#mayGrow = mayGrow;
      feed.#add(flatten(half));
    }
  }
}
