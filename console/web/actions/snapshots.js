// The actions on snapshots.

import { Notice, Prose, loaded } from '../components/widgets.js';
import { command } from '../lib/command.js';
import { bytes, dateTime, plural, sentence } from '../lib/format.js';
import { html } from '../lib/html.js';
import { usePoll } from '../lib/poll.js';
import { may } from '../lib/session.js';
import { cloneVolume, managedWarning } from './volumes.js';

/** @typedef {import('../components/action.js').Action} Action */

/** @param {Api.SnapshotStatus} snapshot */
const fullName = ({ volume, name }) => `${volume}@${name}`;

/** @param {Api.VolumeStatus} volume @returns {Action} */
export const createSnapshot = (volume) => ({
  verb: 'Snapshot',
  icon: 'camera',
  title: `Take a snapshot of ${volume.name}`,
  about: 'The snapshot preserves the current contents on the replicas, as after a power failure.',
  operation: 'POST /v1/volumes/{name}/snapshots',
  fields: [{ name: 'name', label: 'Name', type: 'name' }],
  plan: ({ name }) => ({
    command: command('snapshot create', [volume.name, name || 'NAME']),
    request: { path: { name: volume.name }, query: { if_id: volume.id }, body: { name } },
    done: `Took the snapshot ${volume.name}@${name}.`,
  }),
});

/** @param {Api.SnapshotStatus} snapshot */
export const cloneSnapshot = (snapshot) => cloneVolume(fullName(snapshot), { snapshot: snapshot.id });

/** @param {Api.SnapshotStatus} snapshot @param {Api.VolumeStatus} volume @returns {Action} */
export const revertSnapshot = (snapshot, volume) => ({
  verb: 'Revert',
  title: `Revert to ${fullName(snapshot)}`,
  about: `Everything written since ${dateTime(snapshot.created_ms)} is lost, unless a later snapshot holds it.`,
  warning: managedWarning(volume),
  blocked: Boolean(volume.attached) && 'Detach the volume first.',
  operation: 'POST /v1/snapshots/{snapshot}/revert',
  confirm: volume.name,
  plan: () => ({
    command: command('snapshot revert', [fullName(snapshot)], { 'accept-data-loss': true }),
    request: { path: { snapshot: snapshot.id } },
    done: `Reverted ${volume.name} to ${snapshot.name}.`,
  }),
});

const PREVIEW = 'GET /v1/snapshot-deletions/preview';

/** What the deletion of a set of snapshots would free. @param {{ snapshots: Api.SnapshotStatus[] }} props */
export function DeletionPreview({ snapshots }) {
  const preview = usePoll(PREVIEW, 60_000, { query: { snapshots: snapshots.map((it) => it.id).join() }, isSlow: true });
  // The deletion does not depend on its preview.
  if (preview.error) return html`<p>The space that this frees is unknown. ${sentence(preview.error.message)}</p>`;
  return may(PREVIEW) && loaded(preview, ({ freed_bytes, total_freed_bytes, clones, blocked }) => html`
    <p>
      Deleting ${plural(snapshots.length, 'snapshot')} frees <strong>${bytes(freed_bytes)}</strong> per replica,
      ${' '}and ${bytes(total_freed_bytes)} in all.
      ${clones.length > 0 && ` These clones keep the data that they share: ${clones.join(', ')}.`}
    </p>
    ${blocked.map((text) => html`<${Notice} tone="warn"><${Prose} text=${sentence(text)} /><//>`)}`);
}

/** @param {Api.SnapshotStatus[]} snapshots One or more, of one volume. @returns {Action} */
export function deleteSnapshots(snapshots) {
  const [first, ...others] = snapshots;
  const what = others.length > 0 ? `${plural(snapshots.length, 'snapshot')} of ${first.volume}` : fullName(first);
  const operation = 'DELETE /v1/snapshots/{snapshot}';
  return {
    verb: 'Delete',
    title: `Delete ${what}`,
    about: html`<p>A deleted snapshot is lost for good.</p><${DeletionPreview} snapshots=${snapshots} />`,
    operation,
    confirm: others.length > 0 ? first.volume : first.name,
    plan: () => ({
      command: command('snapshot delete', snapshots.map(fullName)),
      request: { path: { snapshot: first.id } },
      further: others.map((it) => [operation, { path: { snapshot: it.id } }]),
      done: `Deleted ${what}.`,
    }),
  };
}
