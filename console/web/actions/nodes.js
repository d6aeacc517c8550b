// The actions on nodes and disks.

import { Notice, loaded } from '../components/widgets.js';
import { command } from '../lib/command.js';
import { bytes, plural, sentence } from '../lib/format.js';
import { html } from '../lib/html.js';
import { usePoll } from '../lib/poll.js';

/** @typedef {import('../components/action.js').Action} Action */

/**
 * @param {{ operation: 'GET /v1/nodes/{node}/drain' | 'GET /v1/disks/{disk}/drain', path: Record<string, string> }} props
 */
function DrainPreview({ operation, path }) {
  return loaded(usePoll(operation, 60_000, { path }), ({ moves, stuck }) => html`
    <p>
      ${plural(moves.length, 'replica')} with about ${bytes(moves.reduce((sum, it) => sum + it.bytes, 0))}
      ${' '}will move. Volumes stay in use.
    </p>
    ${stuck.length > 0 && html`
      <${Notice} tone="warn">
        <strong>${plural(stuck.length, 'replica')} cannot move.</strong>
        ${' '}For ${stuck[0].volume}: ${sentence(stuck[0].reason)}
      <//>`}`);
}

/** @param {Api.NodeStatus} node @param {string} scheduling_state */
const schedule = (node, scheduling_state) => ({ path: { node: node.id }, body: { scheduling_state } });

/** @param {Api.NodeStatus} node @returns {Action} */
export const drainNode = (node) => ({
  verb: 'Drain',
  title: `Drain ${node.name}`,
  about: html`<${DrainPreview} operation="GET /v1/nodes/{node}/drain" path=${{ node: node.id }} />`,
  operation: 'POST /v1/nodes/{node}/scheduling-state',
  confirm: node.name,
  plan: () => ({
    command: command('node drain', [node.name], { 'no-wait': true }),
    request: schedule(node, 'draining'),
    done: `${node.name} is draining.`,
  }),
});

/** @param {Api.NodeStatus} node @returns {Action} */
export const cordonNode = (node) => ({
  verb: 'Cordon',
  title: `Cordon ${node.name}`,
  about: 'The node keeps its replicas, and gets no new ones.',
  operation: 'POST /v1/nodes/{node}/scheduling-state',
  plan: () => ({
    command: command('node cordon', [node.name]),
    request: schedule(node, 'cordoned'),
    done: `Cordoned ${node.name}.`,
  }),
});

/** @param {Api.NodeStatus} node @returns {Action} */
export const uncordonNode = (node) => ({
  verb: 'Uncordon',
  title: `Uncordon ${node.name}`,
  about: 'The node accepts new replicas again, and a drain stops.',
  operation: 'POST /v1/nodes/{node}/scheduling-state',
  plan: () => ({
    command: command('node uncordon', [node.name]),
    request: schedule(node, 'schedulable'),
    done: `${node.name} accepts replicas again.`,
  }),
});

/** @param {Api.DiskStatus} disk @returns {Action} */
export const drainDisk = (disk) => ({
  verb: 'Drain',
  title: `Drain the disk ${disk.path} of ${disk.node}`,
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
  title: `Stop draining the disk ${disk.path} of ${disk.node}`,
  about: 'The disk keeps the replicas that have not moved yet, and accepts new ones.',
  operation: 'DELETE /v1/disks/{disk}/drain',
  plan: () => ({
    command: command('disk drain', [disk.id], { cancel: true }),
    request: { path: { disk: disk.id } },
    done: `The disk of ${disk.node} accepts replicas again.`,
  }),
});
