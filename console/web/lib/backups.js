// The data about backups. Reading a target can be slow and can cost money, so it is rare.

import { ApiError, call } from './api.js';
import { useLoader, usePoll } from './poll.js';

export const useTargets = () => usePoll('GET /v1/backup-targets', 60_000);

/** @typedef {{ target: string, volumes: Api.StoredVolume[], error?: ApiError }} Contents */

/**
 * What each target holds. One unreachable target does not hide the others.
 * @param {string | undefined} volume Selects the stored volumes of this name.
 * @param {unknown} version Anything that changes when a backup completes.
 * @returns {import('./poll.js').Polled<Contents[]>}
 */
export function useStored(volume, version) {
  const targets = useTargets();
  const names = targets.data?.map((target) => target.name);
  const read = (/** @type {string} */ target) =>
    call('GET /v1/backup-targets/{target}/volumes', { path: { target }, query: { volume }, isSlow: true }).then(
      (volumes) => ({ target, volumes }),
      (/** @type {ApiError} */ error) => ({ target, volumes: [], error }),
    );
  const key = names ? JSON.stringify(['stored', names, volume, version]) : null;
  const stored = useLoader(key, volume ? 60_000 : 600_000, () => Promise.all((names ?? []).map(read)));
  return names ? stored : { error: targets.error };
}
