// Leads a URL of an earlier release to the page and section that have replaced it. A server never sees the anchor, so only the
// browser can do that. moved.rs has the table.
/* global MOVED */
"use strict";

/** @returns {void} */
function followMove() {
  const page = location.pathname.split("/").at(-1).replace(/\.(html|md)$/, "") || "index";
  const lookUp = name => (Object.hasOwn(MOVED, name) ? MOVED[name] : undefined);
  const today = lookUp(page + location.hash) ?? (lookUp(page) && lookUp(page) + location.hash);
  if (today) location.replace(today.replace(/^\w+/, "$&.html"));
}

followMove();
addEventListener("hashchange", followMove);
