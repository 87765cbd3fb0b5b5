// Follows the children of a znode, with their data.

import { randomUUID } from "node:crypto";

import { Znode, quotePath } from "./tree.js";
import { CONFIRMED, Subscription, Watch } from "./watch.js";

// How many changes can wait for a slow loop. Beyond that, it gets the difference to the current children instead.
const PENDING_CHANGES_MAX = 10_000;

/** @typedef {import("./roost.js").ChildChange} ChildChange */

/**
 * @param {Map<string, Znode>} before
 * @param {Map<string, Znode>} after
 * @returns {ChildChange[]}
 */
function difference(before, after) {
  const changes = [];
  const isKept = name => before.get(name)?.stat.czxid === after.get(name)?.stat.czxid;
  for (const name of [...before.keys()].sort()) {
    if (!isKept(name)) changes.push({ kind: "deleted", znode: before.get(name), fromSnapshot: true });
  }

  for (const name of [...after.keys()].sort()) {
    const old = before.get(name);
    const znode = after.get(name);
    if (!isKept(name)) {
      changes.push({ kind: "created", znode, fromSnapshot: true });
    } else if (znode.version !== old.version || !znode.data.equals(old.data)) {
      changes.push({ kind: "changed", znode, fromSnapshot: true });
    }
  }
  return changes;
}

class ChildrenWatch extends Watch {
  /** @type {Map<string, Znode>} */
  children = new Map();
  /**
   * The position of each loop. `skippedFrom` has the children after all pending changes, if later ones have been skipped.
   *
   * @type {Set<{pending: ChildChange[], skippedFrom?: Map<string, Znode>}>}
   */
  cursors = new Set();
  #parent;

  /**
   * @param {string} url
   * @param {import("./settings.js").Settings} settings
   * @param {string} parent
   */
  constructor(url, settings, parent) {
    super(url, settings);
    this.#parent = parent;
  }

  fields() {
    // Only loops need every change. Without one, a snapshot is the quickest way to the current state.
    if (!this.cursors.size) this.forgetPosition();
    return super.fields();
  }

  /** @param {import("node:http").IncomingMessage} response */
  onResponse(response) {
    super.onResponse(response);

    // A zxid means nothing in another cluster.
    const cluster = response.headers["roost-cluster"];
    if (cluster && cluster !== this.headers["Roost-Cluster"]) {
      this.headers["Roost-Cluster"] = cluster;
      this.forgetPosition();
    }
  }

  /** @param {number} position */
  reached(position) {
    this.headers["Last-Event-ID"] = `${position}`;
    this.confirm();
  }

  forgetPosition() {
    delete this.headers["Last-Event-ID"];
  }

  /**
   * @param {string} event
   * @param {any} data
   */
  take(event, data) {
    if (event === "stale") throw new Error("the node has lost its quorum");
    if (!["snapshot", "change"].includes(event)) return;

    for (const cursor of this.cursors) {
      if (cursor.pending.length >= PENDING_CHANGES_MAX) cursor.skippedFrom ??= new Map(this.children);
    }

    const changes = event === "snapshot" ? this.#replace(data.watches[0].znodes) : this.#apply(data.changes);
    for (const { pending, skippedFrom } of this.cursors) {
      if (!skippedFrom) for (const change of changes) pending.push(change);
    }
  }

  /** @param {any[]} entries */
  #replace(entries) {
    const before = this.children;
    this.children = new Map(entries.map(entry => new Znode(entry)).map(znode => [znode.name, znode]));
    return difference(before, this.children);
  }

  /** @param {any[]} entries */
  #apply(entries) {
    const changes = [];
    for (const entry of entries) {
      // The stream also reports the creation and the deletion of the parent.
      if (entry.path === this.#parent) continue;

      const name = entry.path.split("/").at(-1);
      const old = this.children.get(name);
      if (entry.kind !== "deleted") {
        const znode = new Znode(entry);
        this.children.set(name, znode);
        changes.push({ kind: old ? "changed" : "created", znode, fromSnapshot: false });
      } else if (this.children.delete(name)) {
        changes.push({ kind: "deleted", znode: old, fromSnapshot: false });
      }
    }
    return changes;
  }
}

/** The children of a znode, which are kept up to date in the background from their first use until `close`. */
export class FollowedChildren {
  #subscribe;
  #subscription;
  #hasOwnWatch = false;

  /**
   * @param {string} path
   * @param {import("./settings.js").Settings} settings
   */
  constructor(path, settings) {
    quotePath(path);
    const url = `/v1/watch?${new URLSearchParams({ watch: `children_data:${path}`, ...CONFIRMED })}`;
    const newWatch = () => new ChildrenWatch(url, settings, path);
    this.#subscribe = owner => new Subscription(url, settings, newWatch, owner);
    this.#subscription = this.#subscribe();
  }

  get stale() {
    return this.#subscription.stale;
  }

  /** @param {number} [timeout] */
  async get(timeout) {
    const subscription = this.#subscription;
    await subscription.waitForState(timeout);
    return new Map(subscription.watch.children);
  }

  async *[Symbol.asyncIterator]() {
    // A shared watch starts over whenever another object joins it, which would skip changes.
    if (!this.#hasOwnWatch && !this.#subscription.isClosed) {
      // A stale subscription may still have a `get` to complete, so it is left to the garbage collector.
      if (!this.stale) this.#subscription.close();
      this.#subscription = this.#subscribe(randomUUID());
      this.#hasOwnWatch = true;
    }

    const subscription = this.#subscription;
    const { watch } = subscription;
    const cursor = { pending: difference(new Map(), watch.children), skippedFrom: undefined };
    watch.cursors.add(cursor);
    try {
      await subscription.waitForState();
      while (!subscription.isClosed) {
        if (cursor.pending.length) {
          for (const change of cursor.pending.splice(0)) {
            if (!subscription.isClosed) yield change;
          }
        } else if (cursor.skippedFrom) {
          cursor.pending = difference(cursor.skippedFrom, watch.children);
          cursor.skippedFrom = undefined;
        } else {
          await subscription.waitForChange();
        }
      }
    } finally {
      watch.cursors.delete(cursor);
    }
  }

  close() {
    this.#subscription.close();
  }
}
