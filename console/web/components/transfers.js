// The progress of running backups, restores, standbys and continuous protection.

import { bytes, duration, sentence } from '../lib/format.js';
import { html } from '../lib/html.js';
import { volumeLink } from '../lib/router.js';
import { Badge, Meter, Paged, Prose, table } from './widgets.js';

const KINDS = { backup: 'Backup to', restore: 'Restore from', standby: 'Standby from', protection: 'Continuous to' };

/** @param {Api.Transfer} transfer */
function progress({ kind, done_bytes, total_bytes, lag_ms, error }) {
  if (error) {
    return html`<${Badge} tone="bad">Retrying<//><small class="muted"><${Prose} text=${sentence(error)} /></small>`;
  }
  if (lag_ms != null) return lag_ms < 1000 ? 'Up to date' : `${duration(lag_ms / 1000)} behind`;
  if (!total_bytes) return kind === 'protection' ? 'Idle' : 'Starting';
  return html`
    <div class="gauge">
      <${Meter} value=${(100 * done_bytes) / total_bytes} label="Progress" />
      <small class="muted">${bytes(done_bytes)} of ${bytes(total_bytes)}</small>
    </div>`;
}

/** @param {{ transfers: Api.Transfer[] }} props */
export function Transfers({ transfers }) {
  const render = (/** @type {Api.Transfer[]} */ rows) =>
    table(rows, (it) => [it.kind, it.volume, it.target, it.backup].join(' '), [
      ['Volume', (it) => html`<a class="name" href=${volumeLink(it.volume)}>${it.volume}</a>`],
      ['Transfer', (it) => `${KINDS[it.kind]} ${it.target}`],
      ['Node', (it) => it.node ?? '–', 'wide'],
      ['Progress', progress, 'space'],
    ], 'Nothing is being transferred.');
  const failingFirst = transfers.toSorted((a, b) => Number(!a.error) - Number(!b.error));
  return html`<${Paged} rows=${failingFirst} size=${10} render=${render} />`;
}
