// The actions on disks.

import { Prose } from '../components/widgets.js';
import { command } from '../lib/command.js';
import { html } from '../lib/html.js';
import { DrainPreview, changeTags } from './nodes.js';

/** @typedef {import('../components/action.js').Action} Action */

/** @param {Api.DiskStatus} disk */
const named = ({ path, node }) => `the disk ${path} of ${node}`;

/** @param {Api.NodeStatus} node @returns {Action} */
export const addDisk = (node) => ({
  verb: 'Add disk',
  title: `Add a disk to ${node.name}`,
  about: 'An empty directory or device is formatted. A device with other data is refused.',
  blocked: !node.online && `${node.name} is offline.`,
  operation: 'POST /v1/disks',
  fields: [
    { name: 'path', label: 'Path of the new disk', type: 'path', hint: `A directory or raw block device on ${node.name}.` },
    { name: 'capacity', label: 'Capacity', optional: true, hint: 'The default is all of its space.' },
    {
      name: 'overwrite', label: 'Overwrite', optional: true,
      hint: 'To destroy the contents of a refused device, enter the fingerprint from the refusal.',
    },
  ],
  typed: ({ capacity }) => ({ size: capacity }),
  plan: ({ capacity, ...values }, { size_bytes: capacity_bytes }) => {
    const [path, overwrite] = [values.path.trim(), values.overwrite.trim() || undefined];
    return {
      command: command('disk add', [path || 'PATH'], { node: node.name, capacity, overwrite }),
      request: { body: { node: node.id, path, capacity_bytes, overwrite } },
      done: `Added ${path} to ${node.name}.`,
    };
  },
});

/** @param {Api.DiskStatus} disk @param {Api.NodeStatus} node @returns {Action} */
export const replaceDisk = (disk, node) => ({
  ...addDisk(node),
  verb: 'Replace',
  title: `Replace ${named(disk)}`,
  about: 'The new disk is added, and the old one is drained while its volumes stay in use. ' +
    'Remove the old disk when it is empty.',
  warning: Boolean(disk.tags?.length) && `The new disk does not inherit the tags ${disk.tags?.join(', ')}.`,
  plan: (values, parsed) => {
    const [add, drain] = [addDisk(node).plan(values, parsed), drainDisk(disk).plan(values, parsed)];
    return {
      command: `${add.command} &&\n${drain.command}`,
      request: add.request,
      further: [['POST /v1/disks/{disk}/drain', drain.request]],
      done: `${add.done} The old disk is draining.`,
    };
  },
});

/** @param {Api.DiskStatus} disk @returns {Action} */
export const removeDisk = (disk) => ({
  verb: 'Remove',
  title: `Remove ${named(disk)}`,
  about: html`<${Prose} text=${'The node closes the disk, and leaves its files in place. Before the next start, ' +
    "set the node's `--disk` to the disks that remain, or this one may return empty."} />`,
  operation: 'DELETE /v1/disks/{disk}',
  confirm: disk.node,
  plan: () => ({
    command: command('disk remove', [disk.id]),
    request: { path: { disk: disk.id } },
    done: `Removed ${named(disk)}.`,
  }),
});

/** @param {Api.DiskStatus} disk */
export const tagDisk = (disk) => changeTags('disk', disk, named(disk));

/** @param {Api.DiskStatus} disk @returns {Action} */
export const limitDisk = (disk) => ({
  verb: 'Limits',
  submit: 'Save',
  title: `Change the limits of ${named(disk)}`,
  about: 'The limits are percentages of used space, and 100 disables a limit.',
  operation: 'POST /v1/disks/{disk}/limits',
  fields: [
    {
      name: 'nearly', label: 'Nearly full', type: 'number', range: [1, 100], value: `${disk.limits?.nearly_full ?? ''}`,
      hint: 'The disk gets no new replicas.',
    },
    {
      name: 'full', label: 'Full', type: 'number', range: [1, 100], value: `${disk.limits?.full ?? ''}`,
      hint: 'Its replicas move away.',
    },
    { name: 'reset', label: "Use the nodes' settings instead", type: 'checkbox' },
  ],
  plan: ({ nearly, full, reset }) => ({
    command: command('disk limits', [disk.id], reset ? { default: true } : { 'nearly-full': nearly, full }),
    request: { path: { disk: disk.id }, body: reset ? {} : { nearly_full: Number(nearly), full: Number(full) } },
    done: `Changed the limits of ${named(disk)}.`,
  }),
});

/** @param {Api.DiskStatus} disk @returns {Action} */
export const drainDisk = (disk) => ({
  verb: 'Drain',
  title: `Drain ${named(disk)}`,
  about: html`<${DrainPreview} operation="GET /v1/disks/{disk}/drain" path=${{ disk: disk.id }} />`,
  operation: 'POST /v1/disks/{disk}/drain',
  confirm: disk.node,
  plan: () => ({
    command: command('disk drain', [disk.id], { 'no-wait': true }),
    request: { path: { disk: disk.id } },
    done: `The disk of ${disk.node} is draining.`,
  }),
});

/** @param {Api.DiskStatus} disk @returns {Action} */
export const cancelDiskDrain = (disk) => ({
  verb: 'Stop drain',
  title: `Stop draining ${named(disk)}`,
  about: 'The disk keeps the replicas that have not moved yet, and accepts new ones.',
  operation: 'DELETE /v1/disks/{disk}/drain',
  plan: () => ({
    command: command('disk undrain', [disk.id]),
    request: { path: { disk: disk.id } },
    done: `The disk of ${disk.node} accepts replicas again.`,
  }),
});

/** @param {Api.VolumeDefaults} defaults @returns {Action} */
export const limitOvercommitment = (defaults) => ({
  verb: 'Overcommitment',
  submit: 'Save',
  title: 'Change the limit on overcommitment',
  about: "The limit applies to the combined size of each disk's replicas. Existing replicas stay, " +
    'but rebuilds and drains obey it, so leave room for the loss of a node.',
  operation: 'POST /v1/cluster/defaults',
  fields: [{
    name: 'percent', label: 'Percent of capacity', type: 'number', range: [100, 2 ** 32 - 1], optional: true,
    value: `${defaults.overcommit_percent ?? ''}`, hint: 'An empty field removes the limit.',
  }],
  plan: ({ percent }) => ({
    command: command('cluster defaults', [], { overcommit: percent || 'none' }),
    request: { body: { overcommit_percent: Number(percent) } },
    done: `${percent ? 'Changed' : 'Removed'} the limit on overcommitment.`,
  }),
});
