// The actions on several volumes at once.

import { command } from '../lib/command.js';
import { named } from '../lib/format.js';
import { html } from '../lib/html.js';
import { createBackup } from './backups.js';
import { createSnapshot } from './snapshots.js';
import { deleteVolume, detachVolume, lockVolume } from './volumes.js';

/** @typedef {import('../components/action.js').Action} Action */
/** @typedef {Api.VolumeStatus} Volume */

/**
 * Performs an action on each volume in turn. It is blocked if it is blocked for any of them.
 * @param {Volume[]} volumes
 * @param {(volume: Volume) => Action} single
 * @param {string} past The verb in the past tense.
 * @returns {Action[]} No action if there is no volume.
 */
function forEach(volumes, single, past) {
  const [actions, what] = [volumes.map(single), named(volumes)];
  const first = (/** @type {'blocked' | 'warning'} */ key) => {
    const at = actions.findIndex((action) => action[key]);
    return at >= 0 && `\`${volumes[at].name}\`: ${actions[at][key]}`;
  };
  return actions.slice(0, 1).map((action) => ({
    ...action,
    title: `${action.verb} ${what}`,
    about: html`<p>This applies to each of ${volumes.map((it) => it.name).join(', ')}.</p><p>${action.about}</p>`,
    blocked: first('blocked'),
    warning: first('warning'),
    confirm: action.confirm && what,
    plan: (values, parsed) => {
      const plans = actions.map((it) => it.plan(values, parsed));
      return {
        command: plans.map((it) => it.command).join('\n'),
        request: plans[0].request,
        further: plans.slice(1).map((it) => [action.operation, it.request]),
        done: `${past} ${what}.`,
      };
    },
  }));
}

/** @param {Volume[]} volumes @returns {Action} */
const createGroup = (volumes) => ({
  ...createSnapshot(volumes[0]),
  title: `Take a snapshot of ${named(volumes)}`,
  about: 'The snapshots form a group, which preserves the order of writes between the volumes.',
  operation: 'POST /v1/snapshot-groups',
  plan: ({ name }) => ({
    command: command('snapshot create', [volumes.map((it) => it.name).join(), name || 'NAME']),
    request: { body: { name, volumes: volumes.map((it) => it.name) } },
    done: `Took the snapshot ${name} of ${named(volumes)}.`,
  }),
});

/**
 * @param {Volume[]} volumes One or more.
 * @param {import('../lib/poll.js').Polled<Api.BackupTargetStatus[]>} targets
 * @param {import('../lib/poll.js').Polled<Api.VolumeDefaults>} defaults
 */
export const actionsOn = (volumes, targets, defaults) => [
  volumes.length > 1 ? createGroup(volumes) : createSnapshot(volumes[0]),
  createBackup(volumes, targets),
  ...forEach(volumes.filter((it) => !it.deletion_protection), (it) => lockVolume(it, true), 'Locked'),
  ...forEach(volumes.filter((it) => it.deletion_protection), (it) => lockVolume(it, false), 'Unlocked'),
  ...forEach(volumes.filter((it) => it.attached), detachVolume, 'Detached'),
  ...forEach(volumes, (it) => deleteVolume(it, defaults), 'Deleted'),
];
