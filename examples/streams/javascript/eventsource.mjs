// Follows the children of a znode with eventsource. The argument is the URL of the watch. The same code works with a
// browser's own `EventSource`.

import { EventSource } from "eventsource";

import { Children } from "./children.mjs";

const children = new Children();

/** @param {string} url */
function follow(url) {
  const source = new EventSource(`${url}&lastEventId=${children.lastId}`);
  for (const name of ["snapshot", "change", "progress"]) {
    source.addEventListener(name, event => children.apply(name, event.data, event.lastEventId));
  }

  // The library reconnects by itself, but not after an error status, such as a proxy's 502.
  source.addEventListener("error", error => {
    console.error(`reconnecting after: ${error.message}`);
    if (source.readyState === EventSource.CLOSED) setTimeout(follow, 1_000, url);
  });
}

follow(process.argv[2]);
