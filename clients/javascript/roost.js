// Client of the roost service registry.

import { RoostError } from "./errors.js";
import { Lock } from "./lock.js";
import { Registration } from "./registration.js";
import { Service } from "./service.js";
import { pathOf } from "./stream.js";
import { FollowedValue, holderUrl, valueUrl } from "./value.js";

export { FollowedValue, Lock, Registration, RoostError, Service };

export function lock(path, options) {
  return Lock.acquire(path, options);
}

export function follow(name, options = {}) {
  return new FollowedValue(valueUrl(name, options));
}

export function followHolder(path) {
  return new FollowedValue(holderUrl(path));
}

export async function register(name, { namespace, ttl = 15_000, timeout, ...fields }) {
  const registration = new Registration(pathOf(name, namespace), fields, ttl);
  try {
    await registration.start(timeout);
  } catch (error) {
    await registration.close();
    throw error;
  }
  return registration;
}

const services = new Map();

export function service(name, { namespace, group, allowStale = true } = {}) {
  const key = JSON.stringify([name, namespace, group, allowStale]);
  if (!services.has(key)) services.set(key, new Service(name, namespace, group, allowStale));
  return services.get(key);
}
