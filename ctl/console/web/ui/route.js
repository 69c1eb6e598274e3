// The page's location, which is kept in the URL's fragment as `#/PAGE?cluster=ID&NAME=VALUE`. Values are bytes, so that
// any key has a link.

/** @typedef {{ page: string, params: Record<string, string | undefined> }} Route */

/** @param {string} bytes */
const escapeBytes = (bytes) =>
  bytes.replace(/[^\w./:-]/g, (byte) => `%${byte.charCodeAt(0).toString(16).padStart(2, "0")}`);

/** @param {string} text */
const unescapeBytes = (text) =>
  text.replace(/%([0-9a-f]{2})/gi, (_, digits) => String.fromCharCode(parseInt(digits, 16)));

/** Empty parameters are omitted. @param {string} page @param {Route["params"]} params */
export function href(page, params = {}) {
  const pairs = Object.entries(params).flatMap(([name, value]) => (value ? `${name}=${escapeBytes(value)}` : []));
  return `#/${page}${pairs.length > 0 ? "?" : ""}${pairs.join("&")}`;
}

/** @param {string} fragment @returns {Route} */
export function parseRoute(fragment) {
  const [, page = "", query = ""] = /^#\/(\w*)\??(.*)$/.exec(fragment) ?? [];
  const pairs = [...query.matchAll(/(\w+)=([^&]*)/g)].map(([, name, value = ""]) => [name, unescapeBytes(value)]);
  return { page, params: Object.fromEntries(pairs) };
}
