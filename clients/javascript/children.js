// Follows the children or the whole subtree of a znode, with their data.

import { znodeTarget } from "./target.js";
import { Znode, quotePath } from "./tree.js";
import { Followed, Watch } from "./watch.js";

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

  // In a subtree, children are deleted before their parents, and created after them.
  const gone = [...before.keys()].filter(name => !isKept(name)).sort();
  for (const name of gone.sort((a, b) => b.split("/").length - a.split("/").length)) {
    changes.push({ kind: "deleted", znode: before.get(name), fromSnapshot: true });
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
  revision = 0;
  isCopied = true;

  get state() {
    return new Map(this.children);
  }

  get needsEveryChange() {
    return this.cursors.size > 0;
  }

  /** @param {string} path */
  #key(path) {
    return this.target.startsWith("subtree:") ? path : path.slice(path.lastIndexOf("/") + 1);
  }

  /** @param {() => ChildChange[]} change Changes the children, and returns what the loops get. */
  #update(change) {
    for (const cursor of this.cursors) {
      if (cursor.pending.length >= PENDING_CHANGES_MAX) cursor.skippedFrom ??= new Map(this.children);
    }

    const changes = change();
    for (const { pending, skippedFrom } of this.cursors) {
      if (!skippedFrom) for (const entry of changes) pending.push(entry);
    }
    if (changes.length) this.revision++;
    this.notify();
  }

  /** @param {any[]} entries */
  replace(entries) {
    this.#update(() => {
      const before = this.children;
      this.children = new Map(entries.map(entry => [this.#key(entry.path), new Znode(entry)]));
      return difference(before, this.children);
    });
  }

  /** @param {any[]} entries */
  apply(entries) {
    this.#update(() => entries.flatMap(entry => this.#applyOne(entry)));
  }

  /** @type {(entry: any) => ChildChange[]} */
  #applyOne(entry) {
    const key = this.#key(entry.path);
    const old = this.children.get(key);
    if (entry.kind === "deleted") return this.children.delete(key) ? [{ kind: "deleted", znode: old, fromSnapshot: false }] : [];

    const znode = new Znode(entry);
    this.children.set(key, znode);
    return [{ kind: old ? "changed" : "created", znode, fromSnapshot: false }];
  }

  /** Yields each current child as `created`, and then each change. */
  async *steps() {
    // The loop must not start with the state from before a suspension.
    if (this.hasState && !this.isCurrent) await this.waitForState();

    const cursor = { pending: difference(new Map(), this.children), skippedFrom: undefined };
    // The first loop moves the watch to a feed of its own.
    if (this.cursors.add(cursor).size === 1) this.restart();
    try {
      await this.waitForState();
      while (!this.isClosed) {
        if (cursor.pending.length) {
          for (const change of cursor.pending.splice(0)) {
            if (!this.isClosed) yield change;
          }
        } else if (cursor.skippedFrom) {
          cursor.pending = difference(cursor.skippedFrom, this.children);
          cursor.skippedFrom = undefined;
        } else {
          await this.waitForChange();
        }
      }
    } finally {
      this.cursors.delete(cursor);
    }
  }
}

/** The children of a znode, which are kept up to date in the background. */
export class FollowedChildren extends Followed {
  static kind = "children_data";

  /**
   * @param {string} path
   * @param {import("./watch.js").Scope} scope
   */
  constructor(path, scope) {
    quotePath(path);
    super(new ChildrenWatch(znodeTarget(new.target.kind, path), scope));
  }

  /** Yields the result of `get` now, and again whenever it has changed. A slow loop skips to the latest state. */
  changes() {
    return Followed.loop(this, watch => watch.states());
  }

  [Symbol.asyncIterator]() {
    return Followed.loop(this, watch => watch.steps());
  }
}

/** Like `FollowedChildren`, for a znode and all its descendants. The keys of a state are their paths. */
export class FollowedTree extends FollowedChildren {
  static kind = "subtree";
}
