// Who the user is, and which operations the node offers to that role.

import { call, rejection, setToken } from './api.js';
import { Store } from './store.js';

export const caller = new Store(/** @type {Api.CallerStatus | null} */ (null));
/** The operations that the caller's role may use. @type {Set<string>} */
let permitted = new Set();

/** Identifies the user by the stored token, or by none in a plain cluster. */
export async function openSession() {
  const identity = await call('GET /v1/caller');
  const { paths } = await call('GET /openapi.json');
  permitted = new Set();
  for (const [path, methods] of Object.entries(paths)) {
    for (const [method, { 'x-roles': roles }] of Object.entries(methods)) {
      if (!roles || roles.includes(identity.role)) permitted.add(`${method.toUpperCase()} ${path}`);
    }
  }
  rejection.set(null);
  caller.set(identity);
}

/** Forgets the token. The reload also discards everything that was read with it. */
export function signOut() {
  setToken(null);
  location.reload();
}

/**
 * Whether the console should offer an operation. The node checks every request regardless.
 * @param {Api.Operation} operation
 */
export const may = (operation) => permitted.has(operation);
