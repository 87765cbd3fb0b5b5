// Client of the roost service registry.

import { Client } from "./client.js";
import { sharedService } from "./service.js";

export { FollowedChildren, FollowedTree } from "./children.js";
export { BadVersion, LockLost, NoNode, NodeExists, NotEmpty, RoostError, SessionExpired, Unavailable } from "./errors.js";
export { Lock } from "./lock.js";
export { Registration } from "./registration.js";
export { Service } from "./service.js";
export { Session } from "./session.js";
export { FollowedValue } from "./value.js";
export { Client };

export async function lock(path, options) {
  return new Client().lock(path, options);
}

export function follow(name, options) {
  return new Client().follow(name, options);
}

export function followHolder(path) {
  return new Client().followHolder(path);
}

export function followChildren(path, options) {
  return new Client().followChildren(path, options);
}

export function followTree(path, options) {
  return new Client().followTree(path, options);
}

export async function register(name, options) {
  return new Client().register(name, options);
}

export function service(name, options = {}) {
  return sharedService(name, options);
}
