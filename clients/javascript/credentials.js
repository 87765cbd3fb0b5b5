// Passwords, tokens and certificates. Their files are read each time, because they may have been replaced.

import { readFileSync } from "node:fs";

import { RoostError } from "./errors.js";
import { optionName } from "./settings.js";

/** @typedef {import("./settings.js").Settings} Settings */

/**
 * @param {string} path
 * @param {string} code
 */
function read(path, code = "bad_credentials") {
  try {
    return readFileSync(path, "utf8");
  } catch (error) {
    throw new RoostError(code, `cannot read ${path}: ${error.message}`);
  }
}

/**
 * Returns the header that logs in.
 *
 * @param {Settings} settings
 */
export function login(settings) {
  const { auth, authFile } = settings;
  if (!auth && !authFile) return {};

  const text = auth || read(authFile).replace(/^\uFEFF|[\r\n]+$/g, "");
  if (text.includes(":")) return { Authorization: `Basic ${Buffer.from(text).toString("base64")}` };
  // Unlike a password, a token cannot contain whitespace.
  if (/^[ -~]+$/.test(text.trim())) return { Authorization: `Bearer ${text.trim()}` };

  // The text itself may be a secret.
  const place = auth ? optionName(settings, "auth") : authFile;
  throw new RoostError("bad_credentials", `${place}: expected NAME:PASSWORD or a token`);
}

/**
 * Returns the certificates and the key for a TLS connection.
 *
 * @param {Settings} settings
 * @returns {{ca?: string, cert?: string, key?: string}}
 */
export function tlsFiles(settings) {
  const readPem = (option, code) => {
    const text = read(settings[option], code);
    // Node.js would ignore an empty file, and trust the authorities of the system.
    if (!text.includes("-----BEGIN")) {
      const expected = option === "key" ? "key" : "certificate";
      throw new RoostError(code, `${optionName(settings, option)}: ${settings[option]} has no ${expected}`);
    }
    // People join files that lack a final newline, and Node.js ignores what follows.
    return text.replaceAll("-----BEGIN", "\n-----BEGIN");
  };

  const ca = settings.ca ? readPem("ca", "bad_authority") : undefined;
  if (!settings.cert) return { ca };
  const cert = readPem("cert", "bad_credentials");
  return { ca, cert, key: settings.key ? readPem("key", "bad_credentials") : cert };
}

/**
 * Returns an error that names the wrong setting, or `error` itself if another attempt may succeed.
 *
 * @param {Error & {code?: string}} error
 * @param {string} endpoint
 * @param {Settings} settings
 */
export function explain(error, endpoint, settings) {
  if (error instanceof RoostError) return error;
  const name = option => optionName(settings, option);
  const identity = `${name("cert")} and ${name("key")}`;

  if (error.code === "EPROTO" && /wrong version number/i.test(error.message)) {
    return new RoostError("bad_endpoint", `${endpoint} does not use TLS: write http:// in ${name("endpoints")}`);
  }
  if (/^ERR_OSSL/.test(error.code) && settings.cert) {
    return new RoostError("bad_credentials", `${identity}: expected a certificate and its key: ${error.message}`);
  }

  const [alert] = /alert [a-z ]*(certificate|unknown ca|decrypt error)[a-z ]*/.exec(error.message) ?? [];
  if (alert) {
    return new RoostError("bad_certificate", `${endpoint} requires a valid client certificate (${alert}): check ${identity}`);
  }
  if (!/CERT|SIGNATURE|ISSUER/.test(error.code)) return error;
  const problem = `the certificate of ${endpoint} is not trusted (${error.message})`;
  return new RoostError("bad_certificate", `${problem}: set ${name("ca")} to its authority's file`);
}
