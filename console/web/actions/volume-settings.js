// The actions that change a volume's replica count, placement and limits while it is in use.

import { command } from '../lib/command.js';
import { plural, sizeArgument } from '../lib/format.js';
import { managedWarning } from './volumes.js';

/** @typedef {import('../components/action.js').Action} Action */

export const ZONE_RULES = { soft: 'Different zones where possible', hard: 'Always different zones' };
export const DEFAULT_WEIGHT = 100;

/** @param {Api.VolumeStatus} volume @returns {Action} */
export const setReplicas = (volume) => ({
  verb: 'Replicas',
  submit: 'Save',
  title: `Change the replicas of ${volume.name}`,
  about: 'Each replica is on a different node. The volume stays in use while replicas are added or deleted.',
  warning: managedWarning(volume),
  operation: 'POST /v1/volumes/{name}/replicas',
  fields: [
    { name: 'replicas', label: 'Replicas', type: 'number', value: String(volume.replicas_wanted) },
    {
      name: 'minimum', label: 'Minimum', type: 'number', optional: true,
      hint: `The number of replicas that must store a write before it is acknowledged. It is ${volume.min_replicas} now.`,
    },
  ],
  plan: ({ replicas, minimum }) => ({
    command: command('volume replicas', [volume.name, replicas || 'N'], { 'min-replicas': minimum }),
    request: {
      path: { name: volume.name },
      body: { replicas: Number(replicas), min_replicas: Number(minimum) || undefined },
    },
    done: `${volume.name} will have ${plural(Number(replicas), 'replica')}.`,
  }),
});

/** @param {Api.VolumeStatus} volume @returns {Action} */
export const setPlacement = (volume) => ({
  verb: 'Placement',
  submit: 'Save',
  title: `Change the placement of ${volume.name}`,
  about: 'Replicas that violate the new rules move while the volume stays in use.',
  warning: managedWarning(volume),
  operation: 'POST /v1/volumes/{name}/placement',
  fields: [
    {
      name: 'tags', label: 'Tags', optional: true, value: volume.placement?.tags.join(', '),
      hint: 'Replicas go only to disks with all these tags, such as ssd, room-2.',
    },
    { name: 'zones', label: 'Zones', options: Object.entries(ZONE_RULES), value: volume.placement?.zones },
    {
      name: 'local', label: 'Keep a replica on the attached node', type: 'checkbox',
      value: volume.placement?.local ? 'on' : '',
    },
    {
      name: 'group', label: 'Spread group', optional: true, value: volume.placement?.spread_group ?? '',
      hint: 'The volumes of a group avoid each other’s nodes and zones.',
    },
    {
      name: 'reserve', label: 'Reserve its space', type: 'checkbox', value: volume.placement?.reserve ? 'on' : '',
      hint: 'The volume can then be filled and overwritten, whatever other volumes do.',
    },
  ],
  typed: ({ tags }) => ({ tags }),
  plan: ({ zones, ...values }, { tags = [] }) => {
    const local = values.local !== '';
    const group = values.group.trim() || 'none';
    const spread_group = group === (volume.placement?.spread_group ?? 'none') ? undefined : group;
    const isReserved = values.reserve !== '';
    const reserve = isReserved === Boolean(volume.placement?.reserve) ? undefined : isReserved;
    return {
      command: command('volume place', [volume.name], {
        tags: values.tags.trim() || 'none', zones, local: String(local), 'spread-group': spread_group, reserve: reserve?.toString(),
      }),
      request: { path: { name: volume.name }, body: { tags, zones, local, spread_group, reserve } },
      done: `Changed the placement of ${volume.name}.`,
    };
  },
});

/** @param {Api.VolumeStatus} volume @returns {Action} */
export function setLimits(volume) {
  const { max_iops, max_bytes_per_s, burst_seconds = 0, weight, cross_zone_reads = false } = volume.qos ?? {};
  const shown = max_bytes_per_s ? sizeArgument(max_bytes_per_s) : '';
  return {
    verb: 'Limits',
    submit: 'Save',
    title: `Change the limits of ${volume.name}`,
    about: 'The change applies to connected clients at once. An empty field means no limit.',
    warning: managedWarning(volume),
    operation: 'POST /v1/volumes/{name}/qos',
    fields: [
      { name: 'iops', label: 'IOPS', type: 'number', optional: true, range: [10, 2 ** 32 - 1], value: `${max_iops ?? ''}` },
      { name: 'bandwidth', label: 'Bandwidth per second', optional: true, value: shown },
      {
        name: 'burst', label: 'Burst, in seconds', type: 'number', range: [0, 3600], value: String(burst_seconds),
        hint: 'The volume may save up this much of its limits, and spend it at any speed.',
      },
      {
        name: 'weight', label: 'Weight', type: 'number', range: [1, 10_000], value: String(weight ?? DEFAULT_WEIGHT),
        hint: 'Busy volumes share a disk in proportion to their weights.',
      },
      {
        name: 'crossZone', label: 'Let reads overflow to other zones', type: 'checkbox', value: cross_zone_reads ? 'on' : '',
        hint: 'A busy volume then reads from all replicas. Clouds charge for the traffic between zones.',
      },
    ],
    typed: ({ bandwidth }) => ({ rate: bandwidth }),
    plan: ({ iops, bandwidth, burst, weight, crossZone }, parsed) => {
      const mayCross = crossZone !== '';
      const isChanged = mayCross !== cross_zone_reads;
      const limit = parsed.rate_bytes ?? 0;
      return {
        command: command('volume qos', [volume.name], {
          'max-iops': iops || 'none',
          'max-bandwidth': bandwidth || 'none',
          'burst-seconds': burst,
          weight,
          ...(isChanged && { 'cross-zone-reads': String(mayCross) }),
        }),
        request: {
          path: { name: volume.name },
          query: { if_id: volume.id },
          body: {
            max_iops: Number(iops), max_bytes_per_s: limit, burst_seconds: Number(burst), weight: Number(weight),
            ...(isChanged && { cross_zone_reads: mayCross }),
          },
        },
        done: `Changed the limits of ${volume.name}.`,
      };
    },
  };
}
