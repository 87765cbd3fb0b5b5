// Where a cluster is, and how to authenticate to it.

/**
 * @typedef {{endpoints: string[], auth?: string, authFile?: string, ca?: string, cert?: string, key?: string,
 *   isFromEnvironment?: boolean}} Settings
 */

const ENDPOINTS_DEFAULT = ["127.0.0.1:8081", "127.0.0.1:8082", "127.0.0.1:8083"];

/**
 * Returns the distinct endpoints in an array, or in a string with commas.
 *
 * @param {string | readonly string[]} endpoints
 * @returns {string[]}
 */
export function splitEndpoints(endpoints) {
  const entries = typeof endpoints === "string" ? endpoints.split(",") : endpoints;
  return [...new Set(entries.map(entry => entry.trim()).filter(Boolean))];
}

/** @returns {Settings} */
export function environmentSettings() {
  const { ROOST_ENDPOINTS = "", ROOST_AUTH: auth, ROOST_AUTH_FILE: authFile } = process.env;
  const { ROOST_CA: ca, ROOST_CERT: cert, ROOST_KEY: key } = process.env;
  const given = splitEndpoints(ROOST_ENDPOINTS);
  return { endpoints: given.length ? given : ENDPOINTS_DEFAULT, auth, authFile, ca, cert, key, isFromEnvironment: true };
}

/**
 * Returns what an error message calls `option`.
 *
 * @param {Settings} settings
 * @param {string} option
 */
export function optionName(settings, option) {
  const variable = `ROOST_${option.replace(/[A-Z]/g, "_$&").toUpperCase()}`;
  const isOverridden = option !== "endpoints" && settings[option] && settings[option] !== process.env[variable];
  return settings.isFromEnvironment && !isOverridden ? variable : `\`${option}\``;
}
