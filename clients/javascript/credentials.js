// Passwords, tokens and certificates. Their files are read each time, because they may have been replaced.

import { existsSync, readFileSync } from "node:fs";
import path from "node:path";
import { createSecureContext } from "node:tls";

import { RoostError } from "./errors.js";
import { optionName } from "./settings.js";

const PATH_PATTERN = /^(\.{0,2}|~)\/|\.(age|auth|conf|crt|json|key|login|pem|token|txt|ya?ml)$/;
// Logins, PEM and Base64 contain these.
const SECRET_PATTERN = /[:\n+=]|-----/;

/** @typedef {import("./settings.js").Settings} Settings */

/**
 * People also put the secret itself in a setting for a file, and an error must not repeat it.
 *
 * @param {unknown} value
 */
function isFileName(value) {
  const text = value instanceof URL ? value.pathname : String(value);
  const { root, dir } = path.parse(text);
  const resemblesPath = PATH_PATTERN.test(text) || existsSync(dir);
  return existsSync(text) || (resemblesPath && !SECRET_PATTERN.test(text.slice(root.length)));
}

/** @type {(settings: Settings, option: string) => string} */
function describe(settings, option) {
  return optionName(settings, option) + (isFileName(settings[option]) ? ` (${settings[option]})` : "");
}

/** @type {(settings: Settings, option: string) => string} */
function read(settings, option) {
  try {
    return readFileSync(settings[option], "utf8");
  } catch (error) {
    // The system's message contains the value.
    const reason = isFileName(settings[option]) ? error.message : `${error.code}. Expected the name of a file, not its contents`;
    const code = option === "ca" ? "bad_authority" : "bad_credentials";
    throw new RoostError(code, `cannot read ${describe(settings, option)}: ${reason}`);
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

  const text = auth || read(settings, "authFile").replace(/^\uFEFF|[\r\n]+$/g, "");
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
  // People join files that lack a final newline, and Node.js ignores what follows.
  const readPem = option => read(settings, option).replaceAll("-----BEGIN", "\n-----BEGIN");

  const ca = settings.ca ? readPem("ca") : undefined;
  // Node.js would ignore an empty file, and trust the authorities of the system.
  if (settings.ca && !ca.includes("-----BEGIN")) {
    throw new RoostError("bad_authority", `${optionName(settings, "ca")}: ${settings.ca} has no certificate`);
  }
  if (!settings.cert) return { ca };

  const cert = readPem("cert");
  const key = settings.key ? readPem("key") : cert;
  const problem = identityProblem(settings, cert, key);
  if (problem) throw new RoostError("bad_credentials", problem);
  return { ca, cert, key };
}

/** @type {(settings: Settings) => string[]} */
const describeIdentity = settings => ["cert", settings.key ? "key" : "cert"].map(option => describe(settings, option));

/**
 * Returns what is wrong with the client's files, if anything. OpenSSL's own errors name neither the file nor the cause.
 *
 * @type {(settings: Settings, cert: string, key: string) => string | undefined}
 */
function identityProblem(settings, cert, key) {
  const [certName, keyName] = describeIdentity(settings);
  if (!cert.includes("CERTIFICATE-----")) {
    const isSwapped = cert.includes("PRIVATE KEY-----") && key.includes("CERTIFICATE-----");
    return isSwapped ? `${certName} and ${keyName} are swapped` : `${certName} has no certificate in PEM format`;
  }

  if (!key.trim()) return `${keyName} is empty`;
  if (!key.includes("PRIVATE KEY-----")) {
    return `${keyName} has no key in PEM format${settings.key ? "" : `: set ${optionName(settings, "key")}`}`;
  }
  return needsPassphrase(key) ? `the key in ${keyName} is encrypted: decrypt it with \`openssl pkey\`` : undefined;
}

/** @param {string} key */
function needsPassphrase(key) {
  try {
    // Some tools encrypt a key with an empty passphrase, which works.
    if (/BEGIN ENCRYPTED|4,ENCRYPTED/.test(key)) createSecureContext({ key });
    return false;
  } catch {
    return true;
  }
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
  if (/^ERR_OSSL.*MISMATCH/.test(error.code) && settings.cert) {
    const [certName, keyName] = describeIdentity(settings);
    return new RoostError("bad_credentials", `the key in ${keyName} does not belong to the certificate in ${certName}`);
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
