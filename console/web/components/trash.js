// The volumes in the trash, newest first.

import { purgeVolume, recordedClaim, undeleteVolume } from '../actions/trash.js';
import { bytes, dateTime } from '../lib/format.js';
import { html } from '../lib/html.js';
import { usePoll } from '../lib/poll.js';
import { rowActions } from './action.js';
import { Ago, Paged, loaded, table } from './widgets.js';

/** @param {{ text: string, size: number }} props */
export function Trash({ text, size }) {
  return loaded(usePoll('GET /v1/trash', 5000), (all) => {
    const render = (/** @type {Api.DeletedVolume[]} */ rows) => table(rows, (it) => it.id, [
      ['Name', (it) => html`<span class="name">${it.name}</span><small class="muted">${recordedClaim(it) || it.id}</small>`],
      ['Deleted', (it) => (it.deleted_ms ? html`<${Ago} ms=${it.deleted_ms} />` : '–')],
      ['Expires', (it) => (it.expires_ms ? dateTime(it.expires_ms) : 'Held'), 'wide'],
      ['Used', (it) => bytes(it.used_bytes), 'number wide'],
      ['Size', (it) => bytes(it.size_bytes), 'number wide'],
      ['', (it) => rowActions([undeleteVolume(it), purgeVolume(it)]), 'actions'],
    ], all.length > 0 ? 'No volume matches.' : 'The trash is empty.');
    const rows = all.filter((it) => `${it.name} ${recordedClaim(it)}`.includes(text.trim().toLowerCase()));
    return html`<${Paged} rows=${rows.reverse()} size=${size} render=${render} />`;
  });
}
