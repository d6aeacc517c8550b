// How the states of volumes, replicas and disks are named and coloured.

import { bytes, duration, rate } from '../lib/format.js';
import { html } from '../lib/html.js';
import { Badge, Meter } from './widgets.js';

/** @typedef {import('./widgets.js').Tone} Tone */

/** A disk that fills within this time is highlighted. */
export const FILLS_SOON_S = 14 * 86_400;

/** @type {Record<Api.HealthState, [Tone, string]>} */
const HEALTH = {
  healthy: ['good', 'Healthy'],
  rebuilding: ['info', 'Rebuilding'],
  degraded: ['warn', 'Degraded'],
  'in-danger': ['bad', 'In danger'],
  unknown: ['idle', 'Unknown'],
};

/** @param {{ state?: Api.HealthState }} props */
export function HealthBadge({ state = 'unknown' }) {
  const [tone, text] = HEALTH[state] ?? HEALTH.unknown;
  return html`<${Badge} tone=${tone}>${text}<//>`;
}

/** @param {Api.ReplicaStatus} replica @returns {[Tone, string]} */
export function replicaState({ state, voter, rebuild }) {
  const isCurrent = state === 'streaming' || state === 'idle';
  if (rebuild) return ['info', 'Rebuilding'];
  if (isCurrent && voter) return ['good', 'In sync'];
  if (isCurrent || ['creating', 'joining', 'catching-up'].includes(state)) return ['info', 'Catching up'];
  const text = state.replace('-', ' ').replace(/^./, (letter) => letter.toUpperCase());
  return [state === 'slow' || state === 'at-risk' ? 'warn' : 'bad', text];
}

/** The replicas of each stripe. @param {Api.VolumeStatus} volume */
export const byStripe = ({ replicas, stripes }) =>
  Array.from({ length: stripes ?? 1 }, (_, index) => replicas.filter((it) => (it.stripe ?? 0) === index));

/** The replicas of the stripe that has the fewest in sync. @param {Api.VolumeStatus} volume */
export function weakestStripe(volume) {
  const inSync = (/** @type {Api.ReplicaStatus[]} */ all) => all.filter((it) => replicaState(it)[0] === 'good').length;
  return byStripe(volume).toSorted((a, b) => inSync(a) - inSync(b) || b.length - a.length)[0];
}

/** The used space of one copy: the largest replica of each stripe. @param {Api.VolumeStatus} volume */
export function usedBytes(volume) {
  const largest = byStripe(volume).map((all) => Math.max(...all.flatMap((it) => it.used_bytes ?? [])));
  return largest.every(Number.isFinite) ? largest.reduce((sum, it) => sum + it) : undefined;
}

/** @param {{ progress: Api.FillStatus }} props */
export const Rebuild = ({ progress: { percent, bytes_per_s, left_s } }) => html`
  <div class="gauge">
    <${Meter} value=${percent} label="Rebuild progress" />
    <small class="muted">
      ${percent} % at ${rate(bytes_per_s)}${left_s != null && `, ${duration(left_s)} left`}
    </small>
  </div>`;

/** The parts of a disk's capacity, which add up. @param {{ disk?: Api.DiskStatus, isBrief?: boolean }} props */
export function Capacity({ disk, isBrief }) {
  if (disk?.used_bytes == null) return html`<span class="muted">No report</span>`;
  const { used_bytes, snapshot_bytes, available_bytes, other_bytes, capacity_bytes, usage_level } = disk;
  const tone = usage_level === 'full' ? 'bad' : usage_level === 'nearly-full' ? 'warn' : 'info';
  return html`
    <div class="gauge">
      <${Meter} value=${disk.used_percent ?? 0} tone=${tone} label="Used space" />
      <small class="muted">
        ${isBrief ? `${bytes(available_bytes)} free` : html`
          ${bytes(used_bytes)} used${snapshot_bytes ? ` (${bytes(snapshot_bytes)} by snapshots)` : ''},
          ${disk.reserved_bytes ? ` ${bytes(disk.reserved_bytes)} of it reserved,` : ''}
          ${' '}${bytes(available_bytes)} free
          ${other_bytes ? html`, <span title="Other files on the file system, and reserves">${bytes(other_bytes)} other</span>` : ''}`}
        , of ${bytes(capacity_bytes)}
        ${isBrief || disk.provisionable_bytes == null ? '' : `; the overcommit limit leaves ${bytes(disk.provisionable_bytes)}`}
      </small>
    </div>`;
}

/** When a disk fills if its trend continues. @param {{ disk?: Api.DiskActivity }} props */
export function Forecast({ disk }) {
  if (disk?.used_bytes == null) return '–';
  const { full_in_s, growth_bytes_per_day: growth, growth_window_s } = disk;
  if (growth == null) return html`<span class="muted" title="The trend needs five minutes of history.">Measuring</span>`;
  if (full_in_s == null) return html`<span class="muted">Not filling</span>`;
  const text = `Full in ${duration(full_in_s)}`;
  return html`
    ${full_in_s < FILLS_SOON_S ? html`<${Badge} tone="warn">${text}<//>` : text}
    <small class="muted">${bytes(growth)} a day, over ${duration(growth_window_s ?? 0)}</small>`;
}
