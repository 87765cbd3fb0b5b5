// The list of a znode's children, from the events of a watch.

export class Children {
  #folder = "";
  /** @type {Set<string>} */
  #paths = new Set();
  /** The ID to resume from. It is empty before the first snapshot. */
  lastId = "";

  /**
   * Handles one event, and prints the list if it has changed.
   *
   * @param {string} name
   * @param {string} data
   * @param {string} id
   */
  apply(name, data, id) {
    if (name === "snapshot") {
      const [watch] = JSON.parse(data).watches;
      this.#folder = watch.path;
      this.#paths = new Set(watch.znodes.map(znode => znode.path));
    } else if (name === "change") {
      for (const { kind, path } of JSON.parse(data).changes) {
        if (kind === "deleted") this.#paths.delete(path);
        else if (path !== this.#folder) this.#paths.add(path);
      }
    }

    this.lastId = id || this.lastId;
    if (name === "snapshot" || name === "change") console.log([...this.#paths].sort().join(" "));
  }
}
