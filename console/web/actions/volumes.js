// The actions on volumes. A request names the volume's id where the API allows it, so that a dialog
// that stays open never affects a later volume of the same name.

import { command } from '../lib/command.js';
import { bytes, spanArgument, sizeArgument } from '../lib/format.js';
import { volumeLink } from '../lib/router.js';

/** @typedef {import('../components/action.js').Action} Action */
/** @typedef {Api.VolumeStatus} Volume */

/** @param {Volume} volume */
const target = ({ name, id }) => ({ path: { name }, query: { if_id: id } });

/** @param {Volume} volume */
export const managedWarning = ({ labels = {} }) =>
  'kubernetes-claim' in labels &&
  `Kubernetes manages this volume for the claim ${labels['kubernetes-namespace']}/` +
    `${labels['kubernetes-claim']}, and does not learn of changes that are made here.`;

/** @param {Api.NodeStatus[]} nodes @returns {import('../components/action.js').Field} */
const nodeField = (nodes) => ({
  name: 'node',
  label: 'Node',
  options: nodes.filter((it) => it.online).map((it) => [it.name, it.zone ? `${it.name} (${it.zone})` : it.name]),
});

/** @returns {Action} */
export const createVolume = () => ({
  verb: 'Create volume',
  icon: 'plus',
  title: 'Create a volume',
  about: 'The volume starts out detached, and takes space only when it is written or reserved.',
  operation: 'POST /v1/volumes',
  fields: [
    { name: 'name', label: 'Name', type: 'name' },
    { name: 'size', label: 'Size', value: '10GiB' },
    {
      name: 'replicas', label: 'Replicas', type: 'number', optional: true,
      hint: 'The default is 3, or the number of nodes if that is smaller.',
    },
    {
      name: 'stripes', label: 'Stripes', type: 'number', optional: true, range: [1, 32],
      hint: 'Several stripes let the volume use several disks and cores. The default is 1.',
    },
    {
      name: 'tags', label: 'Tags', optional: true,
      hint: 'Replicas go only to disks with all these tags, such as ssd,room-2.',
    },
    {
      name: 'group', label: 'Spread group', optional: true,
      hint: 'The volumes of a group avoid each other’s nodes and zones.',
    },
    {
      name: 'reserve', label: 'Reserve its space', type: 'checkbox',
      hint: 'The volume can then be filled and overwritten, whatever other volumes do.',
    },
    { name: 'encrypted', label: 'Encrypt the volume', type: 'checkbox', hint: 'The nodes need a wrapping key.' },
  ],
  typed: ({ size, tags }) => ({ size, tags }),
  plan: ({ name, size, replicas, stripes, ...values }, { size_bytes, tags }) => {
    const encrypted = values.encrypted !== '';
    const spread_group = values.group.trim() || undefined;
    const reserve = values.reserve !== '' || undefined;
    const options = {
      size: size || 'SIZE', replicas, stripes, tags: values.tags.trim(), 'spread-group': spread_group, reserve, encrypted,
    };
    const counts = { replicas: Number(replicas) || undefined, stripes: Number(stripes) || undefined };
    return {
      command: command('volume create', [name || 'NAME'], options),
      request: { body: { name, size_bytes, ...counts, tags, spread_group, reserve, encrypted } },
      done: `Created ${name}.`,
      next: volumeLink(name),
    };
  },
});

/** @param {Volume} volume @returns {Action} */
export const growVolume = (volume) => ({
  verb: 'Grow',
  icon: 'scaling',
  title: `Grow ${volume.name}`,
  about: `The volume has ${bytes(volume.size_bytes)}. It stays in use, and can never shrink again.`,
  warning: managedWarning(volume),
  operation: 'POST /v1/volumes/{name}/resize',
  fields: [{ name: 'size', label: 'New size', value: sizeArgument(volume.size_bytes) }],
  typed: ({ size }) => ({ size }),
  plan: ({ size }, { size_bytes }) => ({
    command: command('volume resize', [volume.name], { size: size || 'SIZE' }),
    request: { ...target(volume), body: { size_bytes } },
    done: `${volume.name} now has ${bytes(size_bytes)}.`,
  }),
});

/** @param {Volume} volume @param {Api.NodeStatus[]} nodes @returns {Action} */
export const attachVolume = (volume, nodes) => ({
  verb: 'Attach',
  icon: 'plug',
  title: `Attach ${volume.name}`,
  about: "The node runs the volume's engine and serves it to clients.",
  warning: managedWarning(volume),
  operation: 'POST /v1/volumes/{name}/attach',
  isLoading: nodes.length === 0,
  fields: [nodeField(nodes), { name: 'readOnly', label: 'Read-only', type: 'checkbox' }],
  plan: ({ node, readOnly }) => ({
    command: command('volume attach', [volume.name], { node, 'read-only': readOnly !== '', 'if-free': true }),
    request: {
      path: { name: volume.name },
      query: { if_id: volume.id, if_free: true },
      body: { node, read_only: readOnly !== '' },
    },
    done: `Attached ${volume.name} to ${node}.`,
  }),
});

/** @param {Volume} volume @param {Api.NodeStatus[]} nodes @returns {Action} */
export const moveEngine = (volume, nodes) => ({
  verb: 'Move',
  icon: 'arrow-left-right',
  title: `Move the engine of ${volume.name}`,
  about: `The engine leaves ${volume.attached?.node}, and clients stay connected.`,
  operation: 'POST /v1/volumes/{name}/move',
  isLoading: nodes.length === 0,
  fields: [nodeField(nodes.filter((node) => !node.restricted && node.name !== volume.attached?.node))],
  plan: ({ node }) => ({
    command: command('volume move', [volume.name], { node: node || 'NODE' }),
    request: { path: { name: volume.name }, body: { node } },
    done: `Moved the engine of ${volume.name} to ${node}.`,
  }),
});

/** @param {Volume} volume @returns {Action} */
export const detachVolume = (volume) => ({
  verb: 'Detach',
  icon: 'unplug',
  title: `Detach ${volume.name}`,
  about: 'All clients are disconnected, and their I/O fails. The data stays.',
  warning: managedWarning(volume),
  operation: 'POST /v1/volumes/{name}/detach',
  confirm: volume.name,
  plan: () => ({
    command: command('volume detach', [volume.name]),
    request: {
      path: { name: volume.name },
      query: { if_id: volume.id, if_attachment: volume.attachment || undefined },
    },
    done: `Detached ${volume.name}.`,
  }),
});

/** @param {import('../lib/poll.js').Polled<Api.VolumeDefaults>} defaults */
const lacksTrash = (defaults) => defaults.data?.has_trash === false;

/** @param {Volume} volume @param {import('../lib/poll.js').Polled<Api.VolumeDefaults>} defaults @returns {Action} */
export const deleteVolume = (volume, defaults) => ({
  verb: 'Delete',
  icon: 'trash',
  title: `Delete ${volume.name}`,
  about: 'Its name is free at once. Its snapshots, clones and backups stay.',
  warning: managedWarning(volume),
  blocked: volume.deletion_protection
    ? 'The volume is locked against deletion. Unlock it first.'
    : Boolean(volume.attached) && 'Detach the volume first.',
  operation: 'POST /v1/volumes/{name}/trash',
  isLoading: !defaults.data && !defaults.error,
  fields: [
    {
      name: 'forGood', label: 'Delete for good', type: 'checkbox', value: lacksTrash(defaults) ? 'on' : '',
      hint: lacksTrash(defaults)
        ? 'The data cannot be brought back. The cluster has no trash until it reaches feature level 8.'
        : 'The data cannot be brought back.',
    },
    {
      name: 'keep', label: 'Time in the trash', when: ({ forGood }) => !forGood,
      value: defaults.data?.trash_s ? spanArgument(defaults.data.trash_s) : '24h',
      hint: 'The volume can be undeleted for this long, unless its space is needed sooner.',
    },
  ],
  confirm: volume.name,
  typed: ({ keep }) => ({ duration: keep }),
  plan: ({ forGood, keep }, { duration_s }) => ({
    command: command('volume delete', [volume.name], { trash: forGood ? 'none' : keep || 'TIME' }),
    request: { ...target(volume), body: { keep_s: forGood ? 0 : duration_s } },
    done: duration_s ? `Moved ${volume.name} to the trash.` : `Deleted ${volume.name}.`,
    next: '#/volumes',
  }),
});

/** @param {Volume} volume @param {boolean} enabled @returns {Action} */
export function lockVolume(volume, enabled) {
  const verb = enabled ? 'Lock' : 'Unlock';
  return {
    verb,
    icon: 'lock',
    title: `${verb} ${volume.name}`,
    about: 'The cluster refuses to delete a locked volume. Clients can still write to it.',
    operation: 'POST /v1/volumes/{name}/deletion-protection',
    plan: () => ({
      command: command(`volume ${verb.toLowerCase()}`, [volume.name]),
      request: { ...target(volume), body: { enabled } },
      done: `${verb}ed ${volume.name}.`,
    }),
  };
}

/**
 * @param {string} source `VOLUME` or `VOLUME@SNAPSHOT`.
 * @param {Api.VolumeSource} reference The same for the API.
 * @returns {Action}
 */
export const cloneVolume = (source, reference) => ({
  verb: 'Clone',
  icon: 'copy',
  title: `Clone ${source}`,
  about: 'The clone is a new, writable volume. No data is copied.',
  operation: 'POST /v1/volumes',
  fields: [{ name: 'name', label: 'Name of the clone', type: 'name' }],
  plan: ({ name }) => ({
    command: command('volume clone', [source, name || 'NAME']),
    request: { body: { name, size_bytes: 0, source: reference } },
    done: `Cloned ${source} to ${name}.`,
    next: volumeLink(name),
  }),
});
