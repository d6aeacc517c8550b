// The actions on snapshots.

import { command } from '../lib/command.js';
import { dateTime } from '../lib/format.js';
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

/** @param {Api.SnapshotStatus} snapshot @returns {Action} */
export const deleteSnapshot = (snapshot) => ({
  verb: 'Delete',
  title: `Delete ${fullName(snapshot)}`,
  about: 'The snapshot is lost for good. Its clones keep their data.',
  operation: 'DELETE /v1/snapshots/{snapshot}',
  confirm: snapshot.name,
  plan: () => ({
    command: command('snapshot delete', [fullName(snapshot)]),
    request: { path: { snapshot: snapshot.id } },
    done: `Deleted ${fullName(snapshot)}.`,
  }),
});
