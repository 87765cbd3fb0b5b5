// The errors that applications are likely to handle. Any other rejection is a plain `RoostError`.

export class RoostError extends Error {
  /**
   * @param {string} code
   * @param {string} message
   */
  constructor(code, message, status = 0, isTemporary = false, retryAfter = 0) {
    super(`${code}: ${message}`);
    Object.assign(this, { name: "RoostError", code, status, isTemporary, retryAfter });
  }
}

export class NoNode extends RoostError {}
export class NodeExists extends RoostError {}
export class BadVersion extends RoostError {}
export class NotEmpty extends RoostError {}
export class SessionExpired extends RoostError {}
export class Unavailable extends RoostError {}

export class LockLost extends RoostError {
  outcomeUnknown = false;
}

export const ERROR_TYPES = new Map([
  ["no_node", NoNode],
  ["node_exists", NodeExists],
  ["bad_version", BadVersion],
  ["not_empty", NotEmpty],
  ["session_expired", SessionExpired],
  ["lock_lost", LockLost],
]);

/**
 * Returns whether the same node would give the same error again.
 *
 * @param {unknown} error
 */
export function isRefusal(error) {
  return error instanceof RoostError && !error.isTemporary;
}
