// The data that several pages share, and how often it is read. None of these requests makes a node
// describe all volumes, except for the rare one of a `user` token.

import { call } from './api.js';
import { useLoader, usePoll } from './poll.js';
import { may } from './session.js';

const LIVE_MS = 2000;
const HISTORY_MS = 5 * 60_000;
/** A longer pause between two samples is drawn as a gap. */
const GAP_MS = 15_000;
/** A log is read again from this long before its newest entry, because the nodes' clocks differ. */
const LOG_OVERLAP_MS = 120_000;
const LOG_ENTRIES_MAX = 5000;

export const useHealth = () => usePoll('GET /v1/health', 5000);
export const useDefaults = () => usePoll('GET /v1/cluster/defaults', 60_000);
export const useDisks = () => usePoll('GET /v1/disks', 5000);

/** A `user` token sees the nodes only in the status, which is expensive in a large cluster. */
export function useNodes() {
  const isCheap = may('GET /v1/nodes');
  return useLoader('nodes', isCheap ? 10_000 : 600_000, async () =>
    isCheap ? call('GET /v1/nodes') : (await call('GET /v1/status')).nodes,
  );
}

/** @typedef {{ atMs: number, io: Api.IoRates | null }} Sample */

/**
 * The latest load of the cluster or of one volume, and the samples of the last five minutes.
 * @param {string} [volume]
 */
export function useActivity(volume) {
  const key = may('GET /v1/activity') ? `activity ${volume ?? ''}` : null;
  /** @type {(last?: Api.Activity & { history: Sample[] }) => Promise<NonNullable<typeof last>>} */
  const load = async (last) => {
    const now = await call('GET /v1/activity', { query: { volume } });
    const history = (last?.history ?? []).filter(
      ({ atMs }) => atMs < now.at_ms && atMs > now.at_ms - HISTORY_MS,
    );
    const previousMs = history.at(-1)?.atMs ?? now.at_ms;
    if (now.at_ms - previousMs > GAP_MS) history.push({ atMs: previousMs + 1, io: null });
    history.push({ atMs: now.at_ms, io: volume ? (now.volumes[0]?.io ?? null) : now.total });
    return { ...now, history };
  };
  return useLoader(key, LIVE_MS, load);
}

/**
 * The events or the audit log, newest first. Later requests fetch only the new entries.
 * @template {'GET /v1/events' | 'GET /v1/audit'} O
 * @param {O} operation
 */
export function useLog(operation) {
  /** @type {(last?: Api.Responses[O][number][]) => Promise<Api.Responses[O][number][]>} */
  const load = async (last = []) => {
    // One node's clock may be far ahead, which must not hide the entries of the others.
    const latestMs = Math.min(Math.max(...last.map((it) => it.at_ms)), Date.now());
    const since_ms = last[0] && Math.max(1, latestMs - LOG_OVERLAP_MS);
    /** @type {(entry: Api.Responses[O][number]) => string} */
    const key = (it) => `${it.node} ${it.at_ms} ${it.number}`;
    // The server's order stays, because it does not depend on wrong dates.
    const fetched = new Map((await call(operation, { query: { since_ms } })).map((it) => [key(it), it]));
    const known = new Set(last.map(key));
    const added = [...fetched.values()].filter((it) => !known.has(key(it))).reverse();
    return [...added, ...last.map((it) => fetched.get(key(it)) ?? it)].slice(0, LOG_ENTRIES_MAX);
  };
  return useLoader(may(operation) ? operation : null, 10_000, load);
}
