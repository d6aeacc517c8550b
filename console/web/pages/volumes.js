// The list of volumes. The node searches and pages, so its size does not depend on the cluster's.

import { actionsOn } from '../actions/several.js';
import { createVolume } from '../actions/volumes.js';
import { ActionButton } from '../components/action.js';
import { HealthBadge, replicaState, usedBytes, weakestStripe } from '../components/health.js';
import { Trash } from '../components/trash.js';
import { Badge, Icon, PageHeader, Paged, Pager, Search, Segments, loaded, table } from '../components/widgets.js';
import { useTargets } from '../lib/backups.js';
import { useActivity, useDefaults, useHealth } from '../lib/data.js';
import { bytes, count, plural, remoteUsers, sentence } from '../lib/format.js';
import { html } from '../lib/html.js';
import { usePoll } from '../lib/poll.js';
import { route, setQuery, volumeLink } from '../lib/router.js';
import { may } from '../lib/session.js';
import { useStore } from '../lib/store.js';
import { useEffect, useRef, useState } from '../vendor/hooks.js';

const PAGE_SIZE = 50;
/** A search starts when the user has paused for this long. */
const TYPING_MS = 150;

export function Volumes() {
  const { query } = useStore(route);
  const [text, show] = [query.get('q') ?? '', query.get('show') ?? ''];
  const offset = Math.max(0, Number.parseInt(query.get('offset') ?? '') || 0);
  const total = useActivity().data?.volume_count;
  return html`
    <${PageHeader} title="Volumes" about=${total === undefined ? '\u00a0' : `The cluster has ${plural(total, 'volume')}.`}>
      <${ActionButton} action=${createVolume()} kind="primary" />
    <//>
    <div class="toolbar">
      <${Search} label=${show ? 'Search by name' : 'Search by name, claim, namespace or pod'} value=${text}
        change=${(/** @type {string} */ q) => setQuery({ q, show })} />
      <${Segments} label="Volumes to show" value=${show} options=${[['', 'All'], ['unhealthy', 'Not healthy'], ['trash', 'Trash']]}
        choose=${(/** @type {string} */ show) => setQuery({ q: text, show })} />
    </div>
    <div class="card">
      ${show === 'trash'
        ? html`<${Trash} text=${text} size=${PAGE_SIZE} />`
        : show ? html`<${Unhealthy} text=${text} />` : html`<${Matches} text=${text} offset=${offset} />`}
    </div>`;
}

/** @param {{ text: string, offset: number }} props */
function Matches({ text, offset }) {
  const [settled, settle] = useState(text);
  useEffect(() => {
    const timer = setTimeout(settle, TYPING_MS, text);
    return () => clearTimeout(timer);
  }, [text]);
  const page = usePoll('GET /v1/search/volumes', 5000, { query: { text: settled, offset, limit: PAGE_SIZE } });
  // The previous rows stay until the next ones arrive, so that the page does not jump.
  const shown = useRef(page);
  if (page.data || page.error) shown.current = page;

  const activity = useActivity().data;
  /** @param {Api.VolumeStatus} volume */
  const iops = ({ name, attached }) => {
    const io = activity?.volumes.find((it) => it.name === name)?.io;
    const isComplete = activity && activity.active_volume_count <= activity.volumes.length;
    return count(!attached ? null : io ? io.read_iops + io.write_iops : isComplete ? 0 : null);
  };
  // Only visible rows count as selected, so that no action reaches a volume that a search hides.
  const [ticked, setTicked] = useState(/** @type {string[]} */ ([]));
  const selectable = (shown.current.data?.volumes ?? []).filter((it) =>
    may('DELETE /v1/volumes/{name}') && it.phase === 'active' && !it.name.includes('@'));
  const selected = selectable.filter((it) => ticked.includes(it.id));
  const select = (/** @type {Api.VolumeStatus[]} */ volumes) => setTicked(volumes.map((it) => it.id));
  const checkbox = (/** @type {Api.VolumeStatus} */ volume) => selectable.includes(volume) && html`
    <input class="pick" type="checkbox" aria-label="Select ${volume.name}" checked=${selected.includes(volume)}
      onChange=${() => select(selectable.filter((it) => selected.includes(it) !== (it === volume)))} />`;
  return loaded(shown.current, ({ volumes, total }) => html`
    ${selectable.length > 0 && html`<${Selection} selectable=${selectable} selected=${selected} select=${select} />`}
    ${table(volumes, (volume) => volume.id, [
      ['Name', (it) => html`${checkbox(it)}${nameCell(it)}`],
      ['Health', (it) => it.phase === 'deleting'
        ? html`<${Badge} tone="idle">Deleting<//>`
        : html`<${HealthBadge} state=${it.health?.state} />`],
      ['Replicas', replicaDots, 'wide'],
      ['Attached to', attachment, 'wide'],
      ['IOPS', iops, 'number wide'],
      ['Used', (it) => bytes(usedBytes(it)), 'number wide'],
      ['Size', (it) => bytes(it.size_bytes), 'number'],
      ['Snapshots', (it) => count(it.snapshots), 'number wide'],
    ], settled || offset ? 'No volume matches.' : 'There are no volumes yet.')}
    <${Pager} offset=${offset} size=${PAGE_SIZE} total=${total}
      go=${(/** @type {number} */ offset) => setQuery({ q: text, offset })} />`);
}

/** @param {{ selectable: Api.VolumeStatus[], selected: Api.VolumeStatus[], select: (volumes: Api.VolumeStatus[]) => void }} props */
function Selection({ selectable, selected, select }) {
  const [targets, defaults, isAll] = [useTargets(), useDefaults(), selected.length === selectable.length];
  return html`
    <div class="selection">
      <div>
        <input class="pick" type="checkbox" aria-label="Select all on this page" checked=${isAll}
          indeterminate=${!isAll && selected.length > 0} onChange=${() => select(isAll ? [] : selectable)} />
        <span class="muted" aria-live="polite">${count(selected.length)} selected</span>
      </div>
      <div class="buttons">
        ${selected.length > 0 && actionsOn(selected, targets, defaults).map((action) =>
          html`<${ActionButton} key=${action.verb} action=${action} />`)}
      </div>
    </div>`;
}

/** @param {Api.VolumeStatus} volume */
const nameCell = ({ name, wrapped_by, deletion_protection, labels = {} }) => html`
  <a class="name" href=${volumeLink(name)}>${name}</a>
  ${wrapped_by && html`<span class="muted" role="img" aria-label="Encrypted"> <${Icon} name="lock" /></span>`}
  ${deletion_protection && html` <${Badge} tone="idle">Locked<//>`}
  ${labels['kubernetes-claim'] && html`
    <small class="muted">
      <${Icon} name="box" /> ${labels['kubernetes-namespace']}/${labels['kubernetes-claim']}
      ${labels['kubernetes-pods'] && ` · ${labels['kubernetes-pods']}`}
    </small>`}`;

/** @param {Api.VolumeStatus} volume */
function replicaDots(volume) {
  const replicas = weakestStripe(volume);
  const states = replicas.map(replicaState);
  return html`
    <span class="dots">
      ${states.map(([tone, text], index) => html`<i class="dot ${tone}" title="${replicas[index].node}: ${text}" />`)}
      <span class="muted">${states.filter(([tone]) => tone === 'good').length} of ${volume.replicas_wanted}</span>
    </span>
    ${(volume.stripes ?? 1) > 1 && html`<small class="muted">in the weakest of ${volume.stripes} stripes</small>`}`;
}

/** @param {Api.VolumeStatus} volume */
const attachment = ({ attached, relays, state }) => attached
  ? html`${remoteUsers(attached, relays) ?? attached.node}${
    state !== 'serving' && html`<small class="muted">${state}</small>`}`
  : html`<span class="muted">Detached</span>`;

/** @param {{ text: string }} props */
function Unhealthy({ text }) {
  return loaded(useHealth(), ({ unhealthy, volumes }) => {
    const omitted = volumes.in_danger + volumes.degraded + volumes.rebuilding - unhealthy.length;
    const render = (/** @type {Api.UnhealthyVolume[]} */ rows) => table(rows, (it) => it.name, [
      ['Name', (it) => html`<a class="name" href=${volumeLink(it.name)}>${it.name}</a>`],
      ['Health', (it) => html`<${HealthBadge} state=${it.health.state} />`],
      ['Reason', (it) => sentence(it.health.reason), 'wide'],
    ], unhealthy.length > 0 ? 'No volume matches.' : 'All volumes are healthy.');
    const rows = unhealthy.filter(({ name }) => name.includes(text.trim().toLowerCase()));
    return html`
      <${Paged} rows=${rows} size=${PAGE_SIZE} render=${render} />
      ${omitted > 0 && html`<p class="body muted">These are the worst. ${count(omitted)} more are not healthy.</p>`}`;
  });
}
