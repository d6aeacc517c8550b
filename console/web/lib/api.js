// The client of the public management API. Nothing else in the console sends requests.

import { Store } from './store.js';

/** A node waits up to five seconds for its peers, and `explain` measures for two more. */
const READ_TIMEOUT_MS = 15_000;
/** A node gives up on a change earlier than this, and reports the cause. */
const CHANGE_TIMEOUT_MS = 90_000;
/** The token lasts as long as the tab. It is no cookie, so no other page can make use of it. */
const TOKEN_KEY = 'holdfast-token';

/** The time of the node's last response while it does not respond, and otherwise null. */
export const lostSince = new Store(/** @type {number | null} */ (null));
/** The last 401 response, until a new token is tried. */
export const rejection = new Store(/** @type {ApiError | null} */ (null));
let lastResponseMs = Date.now();

export class ApiError extends Error {
  /** @param {number} status 0 if there was no response. @param {Partial<Api.ErrorBody>} body */
  constructor(status, body) {
    super(body.message);
    this.status = status;
    this.remedy = body.remedy ?? '';
    this.reason = body.reason;
  }
}

/** @param {string | null} token */
export function setToken(token) {
  if (token === null) sessionStorage.removeItem(TOKEN_KEY);
  else sessionStorage.setItem(TOKEN_KEY, token);
}

/**
 * @typedef {object} Arguments
 * @property {Record<string, string>} [path] The values of the operation's `{parameters}`.
 * @property {Record<string, string | number | boolean | undefined>} [query]
 * @property {object} [body]
 * @property {boolean} [isSlow] The operation reads a backup target or block maps, and gets the time of a change.
 */

/**
 * Calls an operation, which is written as in /openapi.json: `GET /v1/volumes/{name}`.
 * @template {Api.Operation} O
 * @param {O} operation
 * @param {Arguments} [args]
 * @returns {Promise<Api.Responses[O]>}
 */
export async function call(operation, { path = {}, query = {}, body, isSlow } = {}) {
  const [method, template] = operation.split(' ');
  const filled = template.replace(/{(\w+)}/g, (_, name) => segment(path[name]));
  // A relative URL also works behind a proxy that adds a path prefix.
  const url = new URL(`.${filled}`, document.baseURI);
  for (const [name, value] of Object.entries(query)) {
    if (value !== undefined) url.searchParams.set(name, String(value));
  }
  const token = sessionStorage.getItem(TOKEN_KEY);
  const headers = new Headers(body ? { 'content-type': 'application/json' } : {});
  if (token) headers.set('authorization', `Bearer ${token}`);
  const signal = AbortSignal.timeout(method === 'GET' && !isSlow ? READ_TIMEOUT_MS : CHANGE_TIMEOUT_MS);
  const sentMs = Date.now();
  let response, json;
  try {
    const options = { method, headers, signal, body: JSON.stringify(body) };
    response = await fetch(url, { ...options, cache: 'no-store', redirect: 'error' });
    // Every response of a node is JSON. Anything else comes from a proxy in front of it.
    json = await response.json();
  } catch {
    // A single slow request proves nothing if the node has answered others in the meantime.
    if (lastResponseMs <= sentMs) lostSince.set(lastResponseMs);
    const remedy = method === 'GET' ? '' : 'the change may still have been made';
    throw new ApiError(0, { message: 'the node did not respond', remedy });
  }
  lastResponseMs = Date.now();
  lostSince.set(null);
  if (response.ok) return json;
  const error = new ApiError(response.status, json ?? {});
  if (response.status === 401) rejection.set(error);
  throw error;
}

/** Browsers resolve dot segments even if they are escaped. @param {string} value */
function segment(value) {
  if (/^\.{0,2}$/.test(value)) throw new ApiError(400, { message: `"${value}" is not a name` });
  return encodeURIComponent(value);
}
