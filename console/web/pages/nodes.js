// The nodes and their disks, with load, capacity and the forecast of when each disk fills.

import {
  addDisk, cancelDiskDrain, drainDisk, limitDisk, limitOvercommitment, removeDisk, replaceDisk, tagDisk,
} from '../actions/disks.js';
import { changeTags, cordonNode, drainNode, removeNode, uncordonNode } from '../actions/nodes.js';
import { ActionButton, rowActions } from '../components/action.js';
import { Conditions, areaOf } from '../components/conditions.js';
import { Capacity, Forecast } from '../components/health.js';
import { Badge, Icon, PageHeader, Paged, loaded, table } from '../components/widgets.js';
import { useActivity, useDefaults, useDisks, useHealth, useNodes } from '../lib/data.js';
import { count, duration, latency, percent, rate } from '../lib/format.js';
import { html } from '../lib/html.js';

export function Nodes() {
  const [nodes, disks, activity] = [useNodes(), useDisks(), useActivity().data];
  const conditions = useHealth().data?.conditions ?? [];
  const defaults = useDefaults().data;
  const limit = defaults?.overcommit_percent ? `limited to ${defaults.overcommit_percent} %` : 'not limited';
  const about = `Each disk's forecast extends its trend of the last 24 hours.${defaults ? ` Overcommitment is ${limit}.` : ''}`;
  const render = (/** @type {Api.NodeStatus[]} */ page) =>
    page.map((node) => html`<${Node} key=${node.id} node=${node} disks=${disks} activity=${activity} conditions=${conditions} />`);
  return html`
    <${PageHeader} title="Nodes" about=${about}>
      ${defaults && html`<${ActionButton} action=${limitOvercommitment(defaults)} />`}
    <//>
    <${Conditions} conditions=${conditions.filter((it) => areaOf(it) === 'cluster')} />
    ${loaded(nodes, (all) => html`<${Paged} rows=${all} size=${20} render=${render} />`)}`;
}

/**
 * @param {object} props
 * @param {Api.NodeStatus} props.node
 * @param {import('../lib/poll.js').Polled<Api.DiskStatus[]>} props.disks
 * @param {Api.Activity} [props.activity]
 * @param {Api.Condition[]} props.conditions
 */
function Node({ node, disks, activity, conditions }) {
  const load = node.online ? activity?.nodes.find((it) => it.name === node.name) : undefined;
  const state = node.scheduling_state;
  const role = node.compute ? `${node.restricted ? 'restricted' : 'compute'} node` : `metadata ${node.role}`;
  const about = [node.zone && `Zone ${node.zone}`, role, node.peer, node.version, ...(node.tags ?? [])];
  const figures = [
    ['Engines', count(load?.engines)],
    ['Replicas', count(load?.replicas)],
    ['IOPS', count(load && load.io.read_iops + load.io.write_iops)],
    ['Throughput', rate(load && load.io.read_bytes_per_s + load.io.write_bytes_per_s)],
    [load?.shards && load.shards.length > 1 ? `Busiest of ${load.shards.length} shards` : 'Data plane CPU', percent(load?.cpu_percent)],
  ];
  const ownDisks = (disks.data ?? []).filter((disk) => disk.node === node.name);
  const own = conditions.filter(({ subject }) => subject?.kind === 'node'
    ? subject.name === node.name
    : subject?.kind === 'disk' && ownDisks.some((disk) => disk.id === subject.name));
  const isDrained = disks.data && ownDisks.every((disk) => disk.replicas === 0) && !load?.engines &&
    !own.some((it) => it.cause === 'drain' || it.cause === 'drain-stuck');
  return html`
    <section class="card node" aria-label=${node.name}>
      <header>
        <div>
          <h2 tabindex="-1">
            <${Icon} name="server" />${node.name}
            <${Badge} tone=${node.online ? 'good' : 'bad'}>
              ${node.online ? 'Online' : `Offline${node.silent_ms ? ` for ${duration(node.silent_ms / 1000)}` : ''}`}
            <//>
            ${state === 'cordoned' && html`<${Badge} tone="warn">Cordoned<//>`}
            ${state === 'draining' && drainBadge(Boolean(isDrained))}
          </h2>
          <small class="muted">${about.filter(Boolean).join(' · ')}</small>
        </div>
        ${rowActions([
          addDisk(node),
          changeTags('node', node, node.name),
          state === 'schedulable' ? cordonNode(node) : uncordonNode(node),
          state !== 'draining' && drainNode(node),
          removeNode(node),
        ])}
      </header>
      <${Conditions} conditions=${own} />
      ${node.online && html`
        <dl class="figures">
          ${figures.map(([name, value]) => html`<div><dt>${name}</dt><dd>${value}</dd></div>`)}
        </dl>`}
      ${loaded(disks, () => diskTable(node, ownDisks, activity))}
    </section>`;
}

/** @param {boolean} isDone */
const drainBadge = (isDone) => html`<${Badge} tone=${isDone ? 'idle' : 'info'}>${isDone ? 'Drained' : 'Draining'}<//>`;

/** @param {Api.NodeStatus} node @param {Api.DiskStatus[]} disks @param {Api.Activity} [activity] */
function diskTable(node, disks, activity) {
  const live = (/** @type {Api.DiskStatus} */ { id }) => activity?.disks.find((it) => it.id === id);
  return table(disks, (disk) => disk.id, [
    ['Disk', diskName, 'path'],
    ['Space', (disk) => html`<${Capacity} disk=${disk} />`, 'space'],
    ['Forecast', (disk) => html`<${Forecast} disk=${live(disk)} />`, 'forecast'],
    ['Replicas', (disk) => count(disk.replicas), 'number wide'],
    ['Latency', (disk) => latency(live(disk)?.latency_us), 'number wide'],
    ['Log', (disk) => percent(live(disk)?.log_percent), 'number wide'],
    ['', (disk) => rowActions([
      tagDisk(disk),
      limitDisk(disk),
      disk.draining ? cancelDiskDrain(disk) : drainDisk(disk),
      disk.replicas > 0 && replaceDisk(disk, node),
      (disk.replicas === 0 || Boolean(disk.failure)) && removeDisk(disk),
    ]), 'actions'],
  ], 'This node has no disks.');
}

/** @param {Api.DiskStatus} disk */
const diskName = ({ path, failure, draining, replicas, usage_level, tags = [] }) => html`
  <code>${path}</code>
  ${failure && html` <${Badge} tone="bad">Failed<//>`}
  ${draining && html` ${drainBadge(replicas === 0)}`}
  ${usage_level === 'full' && html` <${Badge} tone="bad">Full<//>`}
  ${usage_level === 'nearly-full' && html` <${Badge} tone="warn">Nearly full<//>`}
  <small class="muted">${tags.join(', ')}</small>`;
