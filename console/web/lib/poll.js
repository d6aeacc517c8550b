// Keeps API responses current while a view shows them and the tab is visible.

import { useEffect } from '../vendor/hooks.js';
import { ApiError, call } from './api.js';
import { may } from './session.js';
import { Store, useStore } from './store.js';

/** The pause after a request is at least this multiple of its duration, to spare a busy node. */
const PAUSE_FACTOR = 2;
/** The pause after a failed request is at most this long. */
const RETRY_MS = 5000;
/** A response that no view shows is kept this long, so that going back is instant. */
const KEEP_MS = 60_000;

/**
 * After a failure, `data` is still the last successful response.
 * @template T
 * @typedef {{ data?: T, error?: ApiError }} Polled
 */

/** @type {Map<string, Poller<any>>} */
const pollers = new Map();

/** One sequence of requests, shared by all views that want the same data. @template T */
class Poller {
  state = new Store(/** @type {Polled<T>} */ ({}));
  #users = 0;
  #running = false;
  /** A change was made while a request was running, whose response may therefore be outdated. */
  #again = false;
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #timer;

  /** @param {string} key @param {number} intervalMs @param {(last?: T) => Promise<T>} load */
  constructor(key, intervalMs, load) {
    this.key = key;
    this.intervalMs = intervalMs;
    this.load = load;
  }

  retain() {
    pollers.set(this.key, this);
    if (++this.#users === 1) this.refresh();
    return () => {
      if (--this.#users > 0) return;
      clearTimeout(this.#timer);
      this.#timer = setTimeout(() => pollers.delete(this.key), KEEP_MS);
    };
  }

  async refresh() {
    if (this.#users === 0) return;
    clearTimeout(this.#timer);
    this.#again = this.#running;
    if (this.#running || document.hidden) return;
    this.#running = true;
    const [started, last] = [performance.now(), this.state.value.data];
    let pauseMs;
    try {
      this.state.set({ data: await this.load(last) });
      pauseMs = Math.max(this.intervalMs, (performance.now() - started) * PAUSE_FACTOR);
    } catch (error) {
      if (!(error instanceof ApiError)) throw error;
      this.state.set({ data: error.status === 404 ? undefined : last, error });
      const isTransient = error.status === 0 || error.status >= 500;
      pauseMs = isTransient ? Math.min(this.intervalMs, RETRY_MS) : this.intervalMs;
    } finally {
      this.#running = false;
    }
    if (this.#users > 0) this.#timer = setTimeout(() => this.refresh(), this.#again ? 0 : pauseMs);
  }
}

/** Reloads everything that is shown. */
export function refreshAll() {
  for (const poller of pollers.values()) poller.refresh();
}
document.addEventListener('visibilitychange', refreshAll);

const nothing = new Store({});

/**
 * Calls `load` repeatedly with its previous result. A null `key` loads nothing.
 * @template T
 * @param {string | null} key Identifies `load` and all its inputs.
 * @param {number} intervalMs
 * @param {(last?: T) => Promise<T>} load
 * @returns {Polled<T>}
 */
export function useLoader(key, intervalMs, load) {
  if (key !== null && !pollers.has(key)) pollers.set(key, new Poller(key, intervalMs, load));
  const poller = key === null ? undefined : pollers.get(key);
  useEffect(() => poller?.retain(), [poller]);
  return useStore(poller?.state ?? nothing);
}

/**
 * Polls a read operation, unless the user's role may not call it.
 * @template {Api.Operation} O
 * @param {O} operation
 * @param {number} intervalMs
 * @param {import('./api.js').Arguments} [args]
 * @returns {Polled<Api.Responses[O]>}
 */
export function usePoll(operation, intervalMs, args) {
  const key = may(operation) ? JSON.stringify([operation, intervalMs, args]) : null;
  return useLoader(key, intervalMs, () => call(operation, args));
}
