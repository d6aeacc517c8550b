// The answer to "is my data safe?", and the checks behind it. A check without a current response is
// shown as unknown, never as good.

import { useTargets } from '../lib/backups.js';
import { useHealth } from '../lib/data.js';
import { count, plural, sentence } from '../lib/format.js';
import { html } from '../lib/html.js';
import { usePoll } from '../lib/poll.js';
import { Icon, Notice, Prose, TONE_ICONS } from './widgets.js';

/** @typedef {[import('./widgets.js').Tone, string]} Check */

/** @type {Check} */
const UNKNOWN = ['idle', 'Unknown'];
/** A scheduled backup that has not started this long after its time counts as failing. */
const OVERDUE_MS = 3_600_000;

/** @param {number} n @param {string} one @param {string} many */
const volumes = (n, one, many) => `${plural(n, 'volume')} ${n === 1 ? one : many}`;

/** @param {Api.HealthSummary} [health] @returns {[...Check, string]} */
function verdict(health) {
  if (!health) return ['idle', 'The state of your data is unknown', 'There is no current report from this node.'];
  const { volumes: { healthy, rebuilding, degraded, in_danger }, offline_nodes, failed_disks, stale } = health;
  const faults = [
    offline_nodes.length > 0 && `Offline: ${offline_nodes.slice(0, 5).join(', ')}${offline_nodes.length > 5 ? ' and more' : ''}.`,
    failed_disks.length > 0 && `${plural(failed_disks.length, 'disk')} failed.`,
    stale && `Changes are refused, and this report may be outdated: ${stale}.`,
  ].filter(Boolean).join(' ');
  if (in_danger > 0) {
    return ['bad', volumes(in_danger, 'is in danger', 'are in danger'), `Fewer than a majority of the replicas are in sync. ${faults}`];
  }
  if (degraded + rebuilding > 0) {
    const repair = rebuilding > 0 ? `${volumes(rebuilding, 'is', 'are')} being rebuilt.` : '';
    const title = volumes(degraded + rebuilding, 'has reduced redundancy', 'have reduced redundancy');
    return ['warn', title, `A majority of the replicas is still in sync. ${repair} ${faults}`];
  }
  if (stale) return ['bad', 'The metadata group has no quorum', faults];
  if (faults) return ['warn', 'All volumes are healthy, but the cluster needs attention', faults];
  if (healthy === 0) return ['good', 'The cluster is ready', 'It has no volumes yet.'];
  if (health.node_count === 1) {
    return ['info', 'All volumes are healthy, on a single node', 'The data survives a power failure, but not the loss of this node.'];
  }
  return ['good', 'All volumes are healthy', `${volumes(healthy, 'has', 'have')} every replica in sync.`];
}

/** @param {number} bad @param {number} all @param {string} state @returns {Check} */
const share = (bad, all, state) => [bad > 0 ? 'warn' : 'good', `${count(all - bad)} of ${count(all)} ${state}`];

/** @template T @param {import('../lib/poll.js').Polled<T>} polled */
const current = ({ data, error }) => (error ? undefined : data);

/** @param {number} total The number of volumes. @returns {Check} */
function useBackupCheck(total) {
  const targets = current(useTargets());
  const schedules = current(usePoll('GET /v1/backup-schedules', 60_000));
  const transfers = current(usePoll('GET /v1/transfers', 30_000));
  if (!targets || !schedules || !transfers) return UNKNOWN;
  if (targets.length === 0) return ['idle', 'Not set up'];
  const late = schedules.filter((it) => it.error || it.next_ms < Date.now() - OVERDUE_MS);
  const failing = new Set([...late, ...transfers.filter((it) => it.error)].map((it) => it.volume));
  if (failing.size > 0) return ['warn', `${count(failing.size)} failing`];
  const covered = new Set([...schedules, ...transfers.filter((it) => it.kind === 'protection')].map((it) => it.volume));
  if (covered.size === 0) return ['idle', 'None scheduled'];
  return [covered.size < total ? 'info' : 'good', `${count(covered.size)} of ${count(total)} covered`];
}

export function Verdict() {
  const polled = useHealth();
  const health = current(polled);
  const total = Object.values(health?.volumes ?? {}).reduce((sum, n) => sum + n, 0);
  const backups = useBackupCheck(total);
  const security = current(usePoll('GET /v1/security', 60_000));
  if (!polled.data && !polled.error) return html`<div class="card verdict loading" role="status" aria-label="Loading" />`;

  const [tone, title, detail] = verdict(health);
  const warnings = [...(security?.warnings ?? []), ...(security?.expiry_warnings ?? [])];
  /** @type {[string, string, Check | undefined][]} */
  const checks = [
    ['Volumes', '#/volumes', health && share(total - health.volumes.healthy, total, 'healthy')],
    ['Nodes', '#/nodes', health && share(health.offline_nodes.length, health.node_count, 'online')],
    ['Disks', '#/nodes', health && (health.failed_disks.length > 0
      ? ['warn', `${count(health.failed_disks.length)} failed`]
      : health.offline_nodes.length > 0 ? ['idle', 'Some unreachable'] : share(0, health.disk_count, 'working'))],
    ['Metadata', '#/nodes', health && (health.stale ? ['bad', 'No quorum'] : ['good', 'Has a quorum'])],
    ['Backups', '#/protection', health && backups],
    ['Access', '#/events', health && security && (security.secure
      ? [warnings.length > 0 ? 'warn' : 'good', 'TLS and tokens']
      : [warnings.length > 0 ? 'warn' : 'idle', 'Not secured'])],
  ];
  return html`
    <section class="card verdict ${tone}" aria-label="Data safety">
      <div class="headline" role="status">
        <span class="emblem"><${Icon} name=${tone === 'good' ? 'shield-check' : TONE_ICONS[tone]} /></span>
        <div><h2>${title}</h2><p class="muted">${detail}</p></div>
      </div>
      <div class="checks">
        ${checks.map(([name, link, [tone, text] = UNKNOWN]) => html`
          <a class=${tone} href=${link}><small class="muted">${name}</small>
            <span><${Icon} name=${TONE_ICONS[tone]} />${text}</span></a>`)}
      </div>
    </section>
    ${warnings.slice(0, 3).map((text) => html`<${Notice} tone="warn"><${Prose} text=${sentence(text)} /><//>`)}`;
}
