// How changes are taken back: by requests as plain data, so that a note with an undo outlives the page.

import { send, sendRaw } from './api.js';
import { pathText } from './text.js';

const bytesOf = (base64) => Uint8Array.from(atob(base64), (char) => char.charCodeAt(0));

/** Returns bytes as text for a request that can be kept. */
export function base64Of(bytes) {
  const pieces = [];
  // The arguments of a function are limited in number.
  for (let at = 0; at < bytes.length; at += 8_192) pieces.push(String.fromCharCode(...bytes.subarray(at, at + 8_192)));
  return btoa(pieces.join(''));
}

/** Sends these requests, one after the other. Each is `{method, path, params, more}` and one of `json`, `text` and `base64`. A reason
 * replaces theirs: it is in the body, or among the parameters. */
export async function takeBack(requests, reason) {
  const saying = (fields) => fields && reason ? { ...fields, reason } : fields;
  const skipped = [];
  for (const { method, path, params, more, json, text, base64 } of requests) {
    const isRaw = text !== undefined || base64 !== undefined;
    const options = { params: saying(params), more };
    const sent = isRaw ? sendRaw(method, path, text ?? bytesOf(base64), options) : send(method, path, saying(json), options);
    const answer = await sent.catch((error) => {
      // It has ended by itself meanwhile, or somebody else has taken it back.
      if (method !== 'DELETE' || error.status !== 404) throw error;
    });
    if (path === '/v1/undo') skipped.push(...answer.refused);
  }
  checkRestored(skipped);
}

/** Throws an error that names what an undo has not restored, so that the console does not report a complete success. */
export function checkRestored(refused) {
  if (!refused.length) return;
  const [{ path, message }] = refused;
  throw new Error(`${pathText(path)} was not restored: ${message}${refused.length > 1 ? ` (and ${refused.length - 1} more)` : ''}`);
}
