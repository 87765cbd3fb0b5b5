// A weighted random choice that stays cheap in a large set that keeps changing.

/**
 * Addresses with positive weights. Every operation takes logarithmic time.
 *
 * The addresses lie side by side on a line, each as wide as its weight, and a choice is a point on that line. A
 * Fenwick tree finds the address at a point: entry `i` is the total weight of the `i & -i` slots up to slot `i`.
 */
export class WeightedSet {
  #total = 0;
  /** @type {Map<string, number>} */
  #slots = new Map();
  // Slots count from 1, so both arrays start with a placeholder.
  #entries = [{ address: "", weight: 0 }];
  #sums = [0];

  /**
   * Adds an address that is not in the set.
   * @param {string} address
   * @param {number} weight
   */
  add(address, weight) {
    const slot = this.#entries.length;
    this.#slots.set(address, slot);
    this.#entries.push({ address, weight });

    this.#total += weight;
    this.#sums.push(this.#total - this.#weightUpTo(slot & (slot - 1)));
  }

  /**
   * Removes an address, if it is in the set.
   * @param {string} address
   */
  delete(address) {
    let slot = this.#slots.get(address);
    if (slot === undefined) return;

    const { weight } = this.#entries[slot];
    this.#total -= weight;
    this.#slots.delete(address);
    const last = this.#entries.pop();
    this.#sums.pop();
    if (last.address === address) return;

    // The last entry fills the gap.
    this.#entries[slot] = last;
    this.#slots.set(last.address, slot);
    for (; slot < this.#sums.length; slot += slot & -slot) this.#sums[slot] += last.weight - weight;
  }

  /**
   * Maps a random integer to an address that is not excluded, in proportion to the weights.
   * @param {number} random
   * @param {string[]} excluded
   * @returns {string | undefined}
   */
  choose(random, excluded) {
    const skipped = [...new Set(excluded)].flatMap(address => this.#slots.get(address) ?? []).sort((a, b) => a - b);
    const total = skipped.reduce((rest, slot) => rest - this.#entries[slot].weight, this.#total);
    if (!total) return undefined;

    // Choose a point on the line without the excluded addresses, and then move it past those that come before it.
    let point = random % total;
    for (const slot of skipped) {
      if (point >= this.#weightUpTo(slot - 1)) point += this.#entries[slot].weight;
    }
    return this.#addressAt(point);
  }

  /** @param {number} slot */
  #weightUpTo(slot) {
    let weight = 0;
    for (; slot; slot &= slot - 1) weight += this.#sums[slot];
    return weight;
  }

  /** @param {number} point */
  #addressAt(point) {
    const count = this.#slots.size;
    let passed = 0;
    for (let step = 1 << (31 - Math.clz32(count)); step; step >>= 1) {
      if (passed + step <= count && this.#sums[passed + step] <= point) {
        passed += step;
        point -= this.#sums[passed];
      }
    }
    return this.#entries[passed + 1].address;
  }
}
