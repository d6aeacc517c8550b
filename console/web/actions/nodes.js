// The actions on nodes, and what those on disks have in common with them.

import { Notice, loaded } from '../components/widgets.js';
import { command } from '../lib/command.js';
import { bytes, plural, sentence } from '../lib/format.js';
import { html } from '../lib/html.js';
import { usePoll } from '../lib/poll.js';
import { caller } from '../lib/session.js';

/** @typedef {import('../components/action.js').Action} Action */

/**
 * @param {{ operation: 'GET /v1/nodes/{node}/drain' | 'GET /v1/disks/{disk}/drain', path: Record<string, string> }} props
 */
export function DrainPreview({ operation, path }) {
  return loaded(usePoll(operation, 60_000, { path }), ({ moves, stuck, warning }) => html`
    <p>
      ${plural(moves.length, 'replica')} with about ${bytes(moves.reduce((sum, it) => sum + it.bytes, 0))}
      ${' '}will move. Volumes stay in use.
    </p>
    ${warning && html`<${Notice} tone="warn">${sentence(warning)}<//>`}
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

/** @param {Api.NodeStatus} node @returns {Action} */
export const removeNode = (node) => ({
  verb: 'Remove',
  title: `Remove ${node.name}`,
  about: 'The node and its disks leave the cluster for good. It must have no voting replicas and no attached ' +
    'volumes, so drain it first.',
  warning: node.name === caller.value?.node && 'This node serves the console. Continue on another node afterwards.',
  operation: 'DELETE /v1/nodes/{node}',
  fields: node.online ? [] : [
    { name: 'force', label: 'The node is permanently lost', type: 'checkbox', hint: 'Its non-voting replicas are dropped.' },
  ],
  confirm: node.name,
  plan: ({ force }) => ({
    command: command('node remove', [node.name], { force: Boolean(force) }),
    request: { path: { node: node.id }, query: { force: Boolean(force) } },
    done: `Removed ${node.name}.`,
  }),
});

/**
 * @param {'node' | 'disk'} kind
 * @param {{ id: string, name?: string, tags?: string[] }} owner
 * @param {string} title What the user calls it.
 * @returns {Action}
 */
export const changeTags = (kind, { id, name = id, tags = [] }, title) => ({
  verb: 'Tags',
  submit: 'Save',
  title: `Change the tags of ${title}`,
  about: 'Volumes can require tags. If you remove a tag, the replicas that require it move away.',
  operation: kind === 'node' ? 'POST /v1/nodes/{node}/tags' : 'POST /v1/disks/{disk}/tags',
  fields: [{ name: 'tags', label: 'Tags', optional: true, value: tags.join(', '), hint: 'For example: ssd, room-2' }],
  typed: (values) => ({ tags: values.tags }),
  plan: (values, parsed) => {
    // The shown command needs the tags before the node has parsed them.
    const add = parsed.tags ?? [...values.tags.match(/[\w.-]+/g) ?? []];
    const remove = tags.filter((tag) => !add.includes(tag));
    const lines = Object.entries({ tag: add, untag: remove })
      .flatMap(([verb, list]) => (list.length > 0 ? command(`${kind} ${verb}`, [name, ...list]) : []));
    return {
      command: lines.join(' &&\n') || command(`${kind} tag`, [name, 'TAG']),
      request: { path: { [kind]: id }, body: { add, remove } },
      done: `Changed the tags of ${title}.`,
    };
  },
});
