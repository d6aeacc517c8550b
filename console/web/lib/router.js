// The page is chosen by the URL's fragment: `#/volumes/db`, `#/volumes?q=shop`. A URL only ever
// selects a view. It never opens or fills a form, because other sites can link to the console.

import { Store } from './store.js';

function parse() {
  const [path, query] = location.hash.slice(2).split(/\?(.*)/s);
  const [page, name] = path.split('/').map((part) => {
    try {
      return decodeURIComponent(part);
    } catch {
      return part;
    }
  });
  return { page, name: /** @type {string | undefined} */ (name), query: new URLSearchParams(query) };
}

export const route = new Store(parse());
addEventListener('hashchange', () => route.set(parse()));

/** @param {string} name */
export const volumeLink = (name) => `#/volumes/${encodeURIComponent(name)}`;

/**
 * Replaces the current page's query without adding a history entry. Empty values are omitted.
 * @param {Record<string, string | number>} values
 */
export function setQuery(values) {
  const given = Object.entries(values).filter(([, value]) => value);
  const query = String(new URLSearchParams(given.map(([name, value]) => [name, String(value)])));
  history.replaceState(null, '', `${location.hash.split('?')[0]}${query && '?'}${query}`);
  route.set(parse());
}
