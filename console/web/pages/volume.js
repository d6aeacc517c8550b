// One volume: its health, replicas, load, snapshots and backups, and all actions on it.

import { createBackup } from '../actions/backups.js';
import { createSnapshot } from '../actions/snapshots.js';
import { DEFAULT_WEIGHT, ZONE_RULES, setLimits, setPlacement, setReplicas } from '../actions/volume-settings.js';
import { attachVolume, cloneVolume, deleteVolume, detachVolume, growVolume, lockVolume, moveEngine } from '../actions/volumes.js';
import { ActionButton, rowActions } from '../components/action.js';
import { IoCharts } from '../components/charts.js';
import { Conditions } from '../components/conditions.js';
import { Diagnosis } from '../components/explanation.js';
import { HealthBadge, usedBytes } from '../components/health.js';
import { VolumeHistory } from '../components/history.js';
import { Drills, Schedules } from '../components/schedules.js';
import { Topology } from '../components/topology.js';
import { Card, Copyable, Facts, Notice, PageHeader, loaded } from '../components/widgets.js';
import { useStored, useTargets } from '../lib/backups.js';
import { useActivity, useDefaults, useNodes } from '../lib/data.js';
import { bytes, count, duration, plural, rate, sentence } from '../lib/format.js';
import { html } from '../lib/html.js';
import { usePoll } from '../lib/poll.js';
import { volumeLink } from '../lib/router.js';
import { may } from '../lib/session.js';

/** @param {{ name: string }} props */
export function Volume({ name }) {
  const polled = usePoll('GET /v1/volumes/{name}', 3000, { path: { name } });
  const [volume, nodes, targets, defaults] = [polled.data, useNodes().data ?? [], useTargets(), useDefaults()];
  const title = html`${name} ${volume && html`<${HealthBadge} state=${volume.health?.state} />`}`;
  return html`
    ${may('GET /v1/search/volumes') && html`<a class="back" href="#/volumes">Volumes</a>`}
    <${PageHeader} title=${title}>
      ${volume?.phase === 'active' && actions(volume, nodes, targets, defaults).map((action) =>
        html`<${ActionButton} key=${action.operation} action=${action} />`)}
    <//>
    ${loaded(polled, (volume) => html`<${Details} volume=${volume} nodes=${nodes} />`)}`;
}

/**
 * @param {Api.VolumeStatus} volume
 * @param {Api.NodeStatus[]} nodes
 * @param {import('../lib/poll.js').Polled<Api.BackupTargetStatus[]>} targets
 * @param {import('../lib/poll.js').Polled<Api.VolumeDefaults>} defaults
 */
function actions(volume, nodes, targets, defaults) {
  const attachment = volume.attached
    ? [detachVolume(volume), moveEngine(volume, nodes)]
    : [attachVolume(volume, nodes)];
  // The export of a snapshot, `VOLUME@NAME`, can only be attached and detached.
  if (volume.name.includes('@')) return attachment;
  return [
    ...attachment,
    growVolume(volume),
    createSnapshot(volume),
    cloneVolume(volume.name, { volume: volume.name }),
    createBackup([volume], targets),
    lockVolume(volume, !volume.deletion_protection),
    deleteVolume(volume, defaults),
  ];
}

/** @param {{ volume: Api.VolumeStatus, nodes: Api.NodeStatus[] }} props */
function Details({ volume, nodes }) {
  const { name, attached, conditions = [], notes = [] } = volume;
  const activity = useActivity(name);
  const settings = volume.phase === 'active' && !name.includes('@') &&
    rowActions([setReplicas(volume), setPlacement(volume), setLimits(volume)]);
  return html`
    <${Conditions} conditions=${conditions} />
    ${notes.map((text) => html`<${Notice} tone="warn">${sentence(text)}<//>`)}
    <div class="columns">
      <${Card} title="Engine and replicas"><${Topology} volume=${volume} nodes=${nodes} /><//>
      <${Card} title="Details" aside=${settings}><div class="body"><${Facts} entries=${facts(volume)} /></div><//>
    </div>
    ${attached && may('GET /v1/activity') &&
      loaded(activity, ({ history }) => html`<${IoCharts} history=${history} />`)}
    <${Diagnosis} volume=${name} />
    ${!name.includes('@') && html`<${VolumeProtection} volume=${volume} />`}`;
}

/** @param {{ volume: Api.VolumeStatus }} props */
const VolumeProtection = ({ volume }) => html`
  <${VolumeHistory} volume=${volume} />
  <${Schedules} volume=${volume.name} />
  <${Drills} volume=${volume.name} stored=${useStored(volume.name, volume.backups?.last_ms).data} />`;

/** @param {Api.VolumeStatus} volume @returns {[string, import('../lib/html.js').View][]} */
function facts(volume) {
  const { attached, origin, placement, qos, scrub, clients = [], labels = {} } = volume;
  const {
    'kubernetes-namespace': namespace, 'kubernetes-claim': claim, 'kubernetes-pods': pods, ...others
  } = labels;
  const used = usedBytes(volume);
  return [
    ['Size', `${bytes(volume.size_bytes)}${used === undefined ? '' : `, ${bytes(used)} used${volume.snapshots ? ' with its snapshots' : ''}`}`],
    ['Replicas', `${volume.replicas_wanted}, minimum ${volume.min_replicas}${volume.stripes ? `, for each of ${volume.stripes} stripes` : ''}`],
    ['Namespace', namespace],
    ['Claim', claim],
    ['Pod', pods ?? (claim && 'None known')],
    ['NBD', attached?.uri && html`<${Copyable} text=${attached.uri} />`],
    ['iSCSI', attached?.iscsi && html`<${Copyable} text=${attached.iscsi} />`],
    ['Clients', clients.map((it) => `${it.machine} (${plural(it.connections, 'connection')})`).join(', ')],
    ['Placement', placement && [
      ZONE_RULES[placement.zones], ...placement.tags.map((tag) => `tag ${tag}`), placement.local && 'a local replica',
    ].filter(Boolean).join(', ')],
    ['Spread group', placement?.spread_group],
    ['Space', placement?.reserve && 'Reserved'],
    ['Limits', [
      qos?.max_iops && `${count(qos.max_iops)} IOPS`,
      qos?.max_bytes_per_s && rate(qos.max_bytes_per_s),
      qos?.burst_seconds && `bursts of ${duration(qos.burst_seconds)}`,
      qos?.weight && qos.weight !== DEFAULT_WEIGHT && `weight ${qos.weight}`,
    ].filter(Boolean).join(', ') || 'None'],
    ['Reads', qos?.cross_zone_reads && 'May overflow to other zones'],
    ['Encryption', volume.wrapped_by ? `Key wrapped by ${volume.wrapped_by}` : 'None'],
    ['Deletion', volume.deletion_protection && 'Locked'],
    ['Cloned from', origin && html`
      <a href=${volumeLink(origin.volume)}>${origin.volume}${origin.snapshot && `@${origin.snapshot}`}</a>`],
    ['Restore', volume.backups?.standby ? 'Standby' : volume.backups?.restoring && 'Data is still arriving'],
    ['Scrub', scrub?.percent != null
      ? `${scrub.percent} % done`
      : scrub?.age_s != null && `${duration(scrub.age_s)} ago, ${plural(scrub.mended, 'block')} repaired`],
    ['Labels', Object.entries(others).map(([key, value]) => `${key}=${value}`).join(', ')],
  ];
}
