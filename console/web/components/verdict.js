// The answer to "is my data safe?", as a summary of the conditions. Without a current response it is
// shown as unknown, never as good.

import { useTargets } from '../lib/backups.js';
import { useHealth } from '../lib/data.js';
import { count, plural, sentence } from '../lib/format.js';
import { html } from '../lib/html.js';
import { usePoll } from '../lib/poll.js';
import { TONES, areaOf, problemsOf } from './conditions.js';
import { Icon, Notice, Prose, TONE_ICONS } from './widgets.js';

/** @typedef {[import('./widgets.js').Tone, string]} Check */

/** @type {Check} */
const UNKNOWN = ['idle', 'Unknown'];

/** @param {Api.HealthSummary | undefined} health @param {number} total @returns {[...Check, string]} */
function verdict(health, total) {
  if (!health) return ['idle', 'The state of your data is unknown', 'There is no current report from this node.'];
  const [worst] = problemsOf(health);
  if (worst) {
    const title = worst.severity === 'critical' ? 'The cluster has a critical problem' : 'The cluster needs attention';
    return [TONES[worst.severity], title, sentence(worst.summary)];
  }
  if (total === 0) return ['good', 'The cluster is ready', 'It has no volumes yet.'];
  return ['good', 'The cluster is healthy', health.node_count === 1
    ? 'It has a single node. The data survives a power failure, but not the loss of that node.'
    : `It has ${plural(total, 'volume')} on ${plural(health.node_count, 'node')}, and nothing needs attention.`];
}

/** @template T @param {import('../lib/poll.js').Polled<T>} polled */
const current = ({ data, error }) => (error ? undefined : data);

/** @param {number} total The number of volumes. @returns {Check} */
function useBackupCoverage(total) {
  const targets = current(useTargets());
  const schedules = current(usePoll('GET /v1/backup-schedules', 60_000));
  const transfers = current(usePoll('GET /v1/transfers', 30_000));
  if (!targets || !schedules || !transfers) return UNKNOWN;
  if (targets.length === 0) return ['idle', 'Not set up'];
  const covered = new Set([...schedules, ...transfers.filter((it) => it.kind === 'protection')].map((it) => it.volume));
  if (covered.size === 0) return ['idle', 'None scheduled'];
  return [covered.size < total ? 'info' : 'good', `${count(covered.size)} of ${count(total)} covered`];
}

export function Verdict() {
  const polled = useHealth();
  const health = current(polled);
  const total = Object.values(health?.volumes ?? {}).reduce((sum, n) => sum + n, 0);
  const backups = useBackupCoverage(total);
  const security = current(usePoll('GET /v1/security', 60_000));
  if (!polled.data && !polled.error) return html`<div class="card verdict loading" role="status" aria-label="Loading" />`;

  const [tone, title, detail] = verdict(health, total);
  const warnings = [...(security?.warnings ?? []), ...(security?.expiry_warnings ?? [])];
  /** @param {string} area @param {Check} otherwise @returns {Check} */
  const check = (area, otherwise) => {
    const problems = problemsOf(health).filter((it) => areaOf(it) === area);
    return problems.length > 0 ? [TONES[problems[0].severity], plural(problems.length, 'problem')] : otherwise;
  };
  /** @type {[string, string, Check | undefined][]} */
  const checks = [
    ['Volumes', '#/volumes', health && check('volume', ['good', `${count(health.volumes.healthy)} of ${count(total)} healthy`])],
    ['Nodes', '#/nodes', health && check('node', ['good', `${count(health.node_count)} online`])],
    ['Disks', '#/nodes', health && check('disk', health.offline_nodes.length > 0
      ? ['idle', 'Some unreachable']
      : ['good', `${count(health.disk_count)} working`])],
    ['Cluster', '#/nodes', health && check('cluster', ['good', 'Has a quorum'])],
    ['Backups', '#/protection', health && check('target', backups)],
    ['Access', '#/events', health && security && (security.secure
      ? [warnings.length > 0 ? 'warn' : 'good', 'TLS and tokens']
      : [warnings.length > 0 ? 'warn' : 'idle', 'Not secured'])],
  ];
  return html`
    <section class="card verdict ${tone}" aria-label="Data safety">
      <div class="headline" role="status">
        <span class="emblem"><${Icon} name=${tone === 'good' ? 'shield-check' : TONE_ICONS[tone]} /></span>
        <div><h2>${title}</h2><p class="muted"><${Prose} text=${detail} /></p></div>
      </div>
      <div class="checks">
        ${checks.map(([name, link, [tone, text] = UNKNOWN]) => html`
          <a class=${tone} href=${link}><small class="muted">${name}</small>
            <span><${Icon} name=${TONE_ICONS[tone]} />${text}</span></a>`)}
      </div>
    </section>
    ${warnings.slice(0, 3).map((text) => html`<${Notice} tone="warn"><${Prose} text=${sentence(text)} /><//>`)}`;
}
