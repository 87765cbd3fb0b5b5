// Follows the children of a znode with @microsoft/fetch-event-source. The argument is the URL of the watch.

import { fetchEventSource } from "@microsoft/fetch-event-source";

import { Children } from "./children.mjs";

// The library expects a browser. A page does not need these two lines.
globalThis.window ??= globalThis;
globalThis.document ??= new EventTarget();

const children = new Children();

// The library's own retries stop when a node ends the stream. They also resume with an ID whose event the library has not
// delivered, if the connection breaks just before the event's last byte.
for (;;) {
  try {
    await fetchEventSource(process.argv[2], {
      headers: { "last-event-id": children.lastId },
      openWhenHidden: true,
      onmessage: ({ event, data, id }) => children.apply(event, data, id),
      onerror: error => {
        throw error;
      },
    });
  } catch (error) {
    console.error(`reconnecting after: ${error}`);
  }
  await new Promise(resolve => setTimeout(resolve, 1_000));
}
