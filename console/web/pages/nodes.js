// The nodes and their disks, with load, capacity and the forecast of when each disk fills.

import { cancelDiskDrain, cordonNode, drainDisk, drainNode, uncordonNode } from '../actions/nodes.js';
import { rowActions } from '../components/action.js';
import { Capacity, Forecast } from '../components/health.js';
import { Badge, Icon, Notice, PageHeader, Paged, loaded, table } from '../components/widgets.js';
import { useActivity, useDisks, useNodes } from '../lib/data.js';
import { count, duration, latency, percent, rate, sentence } from '../lib/format.js';
import { html } from '../lib/html.js';

export function Nodes() {
  const [nodes, disks, activity] = [useNodes(), useDisks(), useActivity().data];
  const render = (/** @type {Api.NodeStatus[]} */ page) =>
    page.map((node) => html`<${Node} key=${node.id} node=${node} disks=${disks} activity=${activity} />`);
  return html`
    <${PageHeader} title="Nodes" about="Each disk's forecast extends its trend of the last 24 hours." />
    ${loaded(nodes, (all) => html`<${Paged} rows=${all} size=${20} render=${render} />`)}`;
}

/**
 * @param {{ node: Api.NodeStatus, disks: import('../lib/poll.js').Polled<Api.DiskStatus[]>, activity?: Api.Activity }} props
 */
function Node({ node, disks, activity }) {
  const load = node.online ? activity?.nodes.find((it) => it.name === node.name) : undefined;
  const state = node.scheduling_state;
  const about = [node.zone && `Zone ${node.zone}`, `metadata ${node.role}`, node.peer, node.version, ...(node.tags ?? [])];
  const figures = [
    ['Engines', count(load?.engines)],
    ['Replicas', count(load?.replicas)],
    ['IOPS', count(load && load.io.read_iops + load.io.write_iops)],
    ['Throughput', rate(load && load.io.read_bytes_per_s + load.io.write_bytes_per_s)],
    [load?.shards && load.shards.length > 1 ? `Busiest of ${load.shards.length} shards` : 'Data plane CPU', percent(load?.cpu_percent)],
  ];
  const problem = node.error ?? node.metadata_fault;
  return html`
    <section class="card node" aria-label=${node.name}>
      <header>
        <div>
          <h2>
            <${Icon} name="server" />${node.name}
            <${Badge} tone=${node.online ? 'good' : 'bad'}>
              ${node.online ? 'Online' : `Offline${node.silent_ms ? ` for ${duration(node.silent_ms / 1000)}` : ''}`}
            <//>
            ${state !== 'schedulable' && html`<${Badge} tone="warn">${state === 'draining' ? 'Draining' : 'Cordoned'}<//>`}
          </h2>
          <small class="muted">${about.filter(Boolean).join(' · ')}</small>
        </div>
        ${rowActions([
          state === 'schedulable' ? cordonNode(node) : uncordonNode(node),
          state !== 'draining' && drainNode(node),
        ])}
      </header>
      ${problem && html`<${Notice} tone="bad">${sentence(problem)}<//>`}
      ${node.online && html`
        <dl class="figures">
          ${figures.map(([name, value]) => html`<div><dt>${name}</dt><dd>${value}</dd></div>`)}
        </dl>`}
      ${loaded(disks, (all) => diskTable(all.filter((disk) => disk.node === node.name), activity))}
    </section>`;
}

/** @param {Api.DiskStatus[]} disks @param {Api.Activity} [activity] */
function diskTable(disks, activity) {
  const live = (/** @type {Api.DiskStatus} */ { id }) => activity?.disks.find((it) => it.id === id);
  /** @param {Api.DiskStatus} disk */
  const capacity = (disk) => {
    const { used_bytes: used, size_bytes: size } = live(disk) ?? {};
    return used == null || size == null
      ? percent(disk.used_percent)
      : html`<${Capacity} used=${used} size=${size} limits=${disk.limits} />`;
  };
  return table(disks, (disk) => disk.id, [
    ['Disk', diskName, 'path'],
    ['Space', capacity, 'space'],
    ['Forecast', (disk) => html`<${Forecast} disk=${live(disk)} />`, 'forecast'],
    ['Replicas', (disk) => count(disk.replicas), 'number wide'],
    ['Latency', (disk) => latency(live(disk)?.latency_us), 'number wide'],
    ['Log', (disk) => percent(live(disk)?.log_percent), 'number wide'],
    ['', (disk) => rowActions([disk.draining ? cancelDiskDrain(disk) : drainDisk(disk)]), 'actions'],
  ], 'This node has no disks.');
}

/** @param {Api.DiskStatus} disk */
const diskName = ({ path, failure, draining, usage_level, space_warning, tags = [] }) => html`
  <code>${path}</code>
  ${failure && html` <${Badge} tone="bad">Failed<//>`}
  ${draining && html` <${Badge} tone="warn">Draining<//>`}
  ${usage_level === 'full' && html` <${Badge} tone="bad">Full<//>`}
  ${usage_level === 'nearly-full' && html` <${Badge} tone="warn">Nearly full<//>`}
  <small class="muted">${failure ?? space_warning ?? tags.join(', ')}</small>`;
