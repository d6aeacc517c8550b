// The picture of a volume: its engine above its replicas, which are grouped by zone. Each stripe has a row.

import { bytes, count, plural, remoteUsers } from '../lib/format.js';
import { html } from '../lib/html.js';
import { Rebuild, byStripe, replicaState } from './health.js';
import { Badge, Icon } from './widgets.js';

/** @param {{ volume: Api.VolumeStatus, nodes: Api.NodeStatus[] }} props */
export function Topology({ volume, nodes }) {
  const stripes = byStripe(volume);
  const columns = Math.max(volume.replicas_wanted, ...stripes.map((all) => all.length));
  return html`
    <div class="topology"><div style=${{ '--columns': columns }}>
      <${Engine} volume=${volume} />
      ${stripes.map((members, index) => html`
        <${ReplicaSet} key=${index} volume=${volume} nodes=${nodes} members=${members}
          title=${stripes.length > 1 ? `Stripe ${index}` : undefined} />`)}
    </div></div>`;
}

/**
 * A row of replicas, below its title or else below its links to the engine.
 * @param {{ volume: Api.VolumeStatus, nodes: Api.NodeStatus[], members: Api.ReplicaStatus[], title?: string }} props
 */
function ReplicaSet({ volume, nodes, members, title }) {
  const zoneOf = (/** @type {string} */ name) => nodes.find((node) => node.name === name)?.zone ?? '';
  const replicas = members.toSorted(
    (a, b) => zoneOf(a.node).localeCompare(zoneOf(b.node)) || a.node.localeCompare(b.node),
  );
  const zones = [...new Set(replicas.map((replica) => zoneOf(replica.node)))];
  const missing = Math.max(0, volume.replicas_wanted - replicas.length);
  const columns = replicas.length + missing;
  const link = (/** @type {Api.ReplicaStatus} */ replica, /** @type {number} */ index) => {
    const x = (100 * (index + 0.5)) / columns;
    const tone = volume.attached ? replicaState(replica)[0] : 'idle';
    return html`<path class=${tone} d="M50 0 C50 60 ${x} 40 ${x} 100" />`;
  };
  return html`
    <div role="group" aria-label=${title ?? 'Replica set'}>
      ${title ? html`<strong class="stripe">${title}</strong>` : html`
        <svg class="links" viewBox="0 0 100 100" preserveAspectRatio="none" aria-hidden="true">
          ${replicas.map(link)}
        </svg>`}
      <div class="zones">
        ${zones.map((zone) => {
          const inZone = replicas.filter((replica) => zoneOf(replica.node) === zone);
          return html`
            <div class="zone" style=${{ '--span': inZone.length }}>
              ${inZone.map((replica) => html`<${Replica} key=${replica.id} replica=${replica} />`)}
              <small class="muted">${zone ? `Zone ${zone}` : 'No zone'}</small>
            </div>`;
        })}
        ${Array.from({ length: missing }, () => html`
          <div class="zone"><div class="box absent">
            <strong>Missing</strong>${replicas.length > 0 ? 'Not placed yet' : 'No replica exists'}
          </div></div>`)}
      </div>
    </div>`;
}

/** @param {{ volume: Api.VolumeStatus }} props */
function Engine({ volume: { attached, state, sessions, relays = [], moves_to } }) {
  if (!attached) return html`<div class="box engine absent"><strong>Detached</strong>No engine serves clients</div>`;
  const users = remoteUsers(attached, relays);
  return html`
    <div class="box engine ${state === 'serving' ? 'good' : 'bad'}">
      <strong><${Icon} name="cpu" />Engine on ${attached.node}</strong>
      <small class="muted">
        ${state === 'serving' ? `Serving ${plural(sessions, 'connection')}` : state}
        ${attached.read_only && ', read-only'}${moves_to && `, moving to ${moves_to}`}
        ${relays.length > 0 && `, relayed by ${relays.join(', ')}`}${users && `, used by ${users}`}
      </small>
    </div>`;
}

/** @param {{ replica: Api.ReplicaStatus }} props */
function Replica({ replica }) {
  const [tone, text] = replicaState(replica);
  const details = [
    replica.used_bytes != null && `${bytes(replica.used_bytes)} used`,
    !replica.voter && 'learner',
    tone !== 'good' && replica.lag && `${count(replica.lag)} records behind`,
    replica.moves_to && `moving to ${replica.moves_to}`,
  ];
  return html`
    <div class="box replica ${tone}" role="group" aria-label="Replica on ${replica.node}">
      <strong><${Icon} name="hard-drive" />${replica.node}</strong>
      <${Badge} tone=${tone}>${text}<//>
      ${replica.rebuild
        ? html`<${Rebuild} progress=${replica.rebuild} />`
        : html`<small class="muted">${details.filter(Boolean).join(', ')}</small>`}
    </div>`;
}
