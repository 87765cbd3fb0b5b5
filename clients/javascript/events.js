// Parses server-sent events.

/** Takes a stream in pieces of any size, and searches each piece only once. */
export class EventParser {
  #line = "";
  #name = "message";
  /** @type {number | undefined} The zxid up to which the stream is complete after the event, if it says so. */
  #position;

  get isWithinLine() {
    return this.#line !== "";
  }

  /**
   * @param {string} piece
   * @returns {Generator<{name: string, data: any, position?: number}>}
   */
  *feed(piece) {
    const ends = piece.split("\n");
    const rest = ends.pop();

    for (const end of ends) {
      const line = this.#line + end;
      const value = line.slice(line.indexOf(":") + 1).trim();
      this.#line = "";

      if (line.startsWith("id:")) {
        this.#position = Number(value);
      } else if (line.startsWith("event:")) {
        this.#name = value;
      } else if (line.startsWith("data:")) {
        yield { name: this.#name, data: JSON.parse(value), position: this.#position };
        this.#name = "message";
        this.#position = undefined;
      }
    }
    this.#line += rest;
  }
}
