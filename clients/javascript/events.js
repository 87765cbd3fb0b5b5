// Parses server-sent events.

import { now } from "./calls.js";

/**
 * Takes a stream in pieces of any size, and searches each piece only once.
 *
 * An event ends with its blank line. Its ID follows its data if a proxy has changed the request's headers.
 */
export class EventParser {
  #line = "";
  #name = "message";
  /** @type {string | undefined} */
  #data;
  /** @type {number | undefined} The zxid up to which the stream is complete after the event, if it says so. */
  #position;
  /** The snapshots of several services form a group, of which only the last one has a position. */
  #isWithinGroup = false;
  #beganAt = 0;

  get isWithinLine() {
    return this.#line !== "";
  }

  /** For how many ms the unfinished event, or group of snapshots, has been arriving. It is 0 if there is none. */
  get unfinishedMs() {
    return this.isWithinLine || this.#isWithinGroup ? now() - this.#beganAt : 0;
  }

  /**
   * @param {string} piece
   * @returns {Generator<{name: string, data: any, position?: number}>}
   */
  *feed(piece) {
    if (!this.isWithinLine && !this.#isWithinGroup) this.#beganAt = now();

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
        this.#data = value;
      } else if (line.trim() === "" && this.#data !== undefined) {
        const data = JSON.parse(this.#data);
        this.#data = undefined;
        yield { name: this.#name, data, position: this.#position };
        this.#isWithinGroup = this.#name === "snapshot" && this.#position === undefined;
        if (!this.#isWithinGroup) this.#beganAt = now();
        this.#name = "message";
        this.#position = undefined;
      }
    }
    this.#line += rest;
  }
}
