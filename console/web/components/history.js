// A volume's snapshots, backups and restorable times: as a timeline, and as a table with actions.

import { deleteBackup, restoreBackup, restoreTime } from '../actions/backups.js';
import { DeletionPreview, cloneSnapshot, deleteSnapshots, revertSnapshot } from '../actions/snapshots.js';
import { call } from '../lib/api.js';
import { useStored } from '../lib/backups.js';
import { bytes, dateTime, sentence } from '../lib/format.js';
import { html } from '../lib/html.js';
import { useLoader, usePoll } from '../lib/poll.js';
import { may } from '../lib/session.js';
import { useState } from '../vendor/hooks.js';
import { ActionButton, rowActions } from './action.js';
import { Timeline } from './timeline.js';
import { Transfers } from './transfers.js';
import { Ago, Card, Failure, Notice, Paged, Prose, Segments, loaded, table } from './widgets.js';

const SPANS = [['3600000', 'Hour'], ['86400000', 'Day'], ['604800000', 'Week'], ['0', 'All']];

/** @typedef {import('./action.js').Action} Action */
/**
 * @typedef {{ key: string, kind: string, name: string, atMs: number, about: string, actions: Action[],
 *   space: import('../lib/html.js').View, checkbox?: import('../lib/html.js').View }} Entry
 */

/** @param {Api.SnapshotStatus} snapshot */
export const aboutSnapshot = ({ state, schedule, group, clones, labels }) =>
  [
    state === 'creating' && 'being created',
    schedule && `schedule ${schedule}`,
    group && `group ${group}`,
    clones.length > 0 && `cloned to ${clones.join(', ')}`,
    ...Object.entries(labels).map(([key, value]) =>
      key === 'holdfast.io/backup-target' ? `base of the next backup to ${value}` : `${key}=${value}`),
  ].filter(Boolean).join(' · ');

/** @param {{ volume: Api.VolumeStatus }} props */
export function VolumeHistory({ volume }) {
  const { name, backups: recorded } = volume;
  const [span, setSpan] = useState('0');
  const snapshots = usePoll('GET /v1/volumes/{name}/snapshots', 10_000, { path: { name } });
  const [ticked, setTicked] = useState(/** @type {Record<string, boolean>} */ ({}));
  const selected = (snapshots.data ?? []).filter((it) => ticked[it.id]);
  const transfers = usePoll('GET /v1/transfers', 3000, { query: { volume: name } }).data ?? [];
  const contents = useStored(name, recorded?.last_ms);
  const protection = useLoader(recorded?.protected_to ? `protection ${name}` : null, 20_000, () =>
    call('GET /v1/volumes/{name}/protection', { path: { name }, isSlow: true })).data;

  // A target can also hold an earlier volume of this name, or one of another cluster.
  const stored = (contents.data ?? []).flatMap(({ target, volumes }) =>
    volumes.filter((it) => it.local_volume === name).map((it) => ({
      ...it, target, restorable: protection?.target === target ? protection.restorable : it.restorable,
    })));
  const restorable = stored.length > 0 ? stored.flatMap((it) => it.restorable) : (protection?.restorable ?? []);

  /** @type {Entry[]} */
  const entries = [
    ...(snapshots.data ?? []).map((it) => ({
      key: it.id, kind: 'snapshot', name: it.name, atMs: it.created_ms, about: aboutSnapshot(it),
      space: html`<${SnapshotSpace} snapshot=${it.id} />`,
      checkbox: it.state === 'ready' && html`
        <input type="checkbox" aria-label="Select ${it.name}" checked=${Boolean(ticked[it.id])}
          onChange=${() => setTicked((all) => ({ ...all, [it.id]: !all[it.id] }))} />`,
      actions: it.state === 'ready' ? [cloneSnapshot(it), revertSnapshot(it, volume), deleteSnapshots([it])] : [],
    })),
    ...stored.flatMap((it) => it.backups).map((it) => ({
      key: `${it.target} ${it.name}`, kind: 'backup', name: it.name, atMs: it.taken_ms,
      about: `${it.damaged ? 'Damaged, in' : 'In'} ${it.target}`, space: bytes(it.data_bytes),
      actions: [restoreBackup(it), deleteBackup(it)],
    })),
  ].sort((a, b) => b.atMs - a.atMs);
  const lanes = [
    { kind: 'snapshot', title: 'Snapshots', marks: entries.filter((it) => it.kind === 'snapshot') },
    { kind: 'backup', title: 'Backups', marks: entries.filter((it) => it.kind === 'backup') },
    {
      kind: 'restorable', title: 'Restorable',
      marks: restorable.map((it) => ({ name: 'Restorable', atMs: it.from_ms, untilMs: it.until_ms })),
    },
  ];

  const failures = [contents.error, ...(contents.data ?? []).map((it) => it.error)].filter((it) => it?.status);
  const warnings = stored.flatMap((it) => it.error ?? []);
  const aside = html`
    ${stored.map((it) => it.restorable.length > 0 && html`<${ActionButton} action=${restoreTime(it.target, it)} />`)}
    <${Segments} label="Time span" options=${SPANS} value=${span} choose=${setSpan} />`;
  return html`
    <${Card} title="Snapshots and backups" aside=${aside}>
      ${failures.map((error) => html`<${Failure} error=${error} />`)}
      ${warnings.map((text) => html`<${Notice} tone="warn"><${Prose} text=${sentence(text)} /><//>`)}
      <${Timeline} lanes=${lanes} spanMs=${Number(span)} />
      ${transfers.length > 0 && html`<${Transfers} transfers=${transfers} />`}
      ${loaded(snapshots, () => html`<${Paged} rows=${entries} size=${10} render=${entryTable} />`)}
      ${selected.length > 0 && html`
        <div class="selection">
          <div aria-live="polite"><${DeletionPreview} snapshots=${selected} /></div>
          <${ActionButton} action=${{ ...deleteSnapshots(selected), verb: 'Delete selected' }} />
        </div>`}
    <//>`;
}

/** The rows ask in turn, because a browser has only six connections. @type {Promise<unknown>} */
let lastSpaceRead = Promise.resolve();

/** A replica walks its maps for these figures, so only visible rows ask. @param {{ snapshot: string }} props */
function SnapshotSpace({ snapshot }) {
  const { data } = useLoader(may('GET /v1/snapshots/{snapshot}') ? `space ${snapshot}` : null, 120_000, () => {
    const read = lastSpaceRead.then(() =>
      call('GET /v1/snapshots/{snapshot}', { path: { snapshot }, query: { usage: true }, isSlow: true }));
    lastSpaceRead = read.catch(() => {});
    return read;
  });
  return data?.exclusive_bytes == null ? '–' : html`
    <span title="Data that is new since the previous snapshot">${bytes(data.written_bytes)} written</span>
    <small class="muted" title="What deleting only this snapshot frees">${bytes(data.exclusive_bytes)} exclusive</small>`;
}

/** @param {Entry[]} entries */
const entryTable = (entries) => table(entries, (it) => it.key, [
  ['Name', (it) => html`<label class="name">${it.checkbox}${it.name}</label><small class="muted">${it.about}</small>`],
  ['Kind', (it) => html`<span class="kind ${it.kind}">${it.kind}</span>`],
  ['Space', (it) => it.space, 'number sizes'],
  ['Taken', (it) => html`<${Ago} ms=${it.atMs} /><small class="muted">${dateTime(it.atMs)}</small>`, 'wide nowrap'],
  ['', (it) => rowActions(it.actions), 'actions'],
], 'This volume has no snapshots or backups yet.');
