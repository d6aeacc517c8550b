// The actions on volumes in the trash. They name ids, because several volumes there may have one name.

import { command } from '../lib/command.js';
import { volumeLink } from '../lib/router.js';

/** @typedef {import('../components/action.js').Action} Action */

/** The Kubernetes claim that a volume had. @param {Api.DeletedVolume} volume */
export function recordedClaim({ labels }) {
  try {
    const { namespace, claim } = JSON.parse(labels['kubernetes-objects']);
    return namespace && claim ? `${namespace}/${claim}` : '';
  } catch {
    return '';
  }
}

/** @param {Api.DeletedVolume} volume @returns {Action} */
export const undeleteVolume = (volume) => ({
  verb: 'Undelete',
  title: `Undelete ${volume.name}`,
  about: 'The volume returns detached, with its data, snapshots, settings and schedules.',
  warning: recordedClaim(volume) !== '' &&
    `To bring its Kubernetes claim back too, run \`kubectl holdfast undelete --volume ${volume.name}\` instead.`,
  operation: 'POST /v1/trash/{volume}/undelete',
  fields: [{ name: 'name', label: 'Name', type: 'name', value: volume.name }],
  plan: ({ name }) => ({
    command: command('volume undelete', [volume.id], { as: name !== volume.name && (name || 'NAME') }),
    request: { path: { volume: volume.id }, body: { name } },
    done: `Undeleted ${name}.`,
    next: volumeLink(name),
  }),
});

/** @param {Api.DeletedVolume} volume @returns {Action} */
export const purgeVolume = (volume) => ({
  verb: 'Purge',
  title: `Purge ${volume.name}`,
  about: 'Its data is lost for good. Its snapshots, clones and backups stay.',
  operation: 'DELETE /v1/trash/{volume}',
  confirm: volume.name,
  plan: () => ({
    command: command('volume purge', [volume.id]),
    request: { path: { volume: volume.id } },
    done: `Purged ${volume.name}.`,
  }),
});
