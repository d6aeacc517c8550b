// The event log and the audit log.

import { Badge, PageHeader, Paged, Search, loaded, table } from '../components/widgets.js';
import { useLog } from '../lib/data.js';
import { dateTime, sentence } from '../lib/format.js';
import { html } from '../lib/html.js';
import { route, setQuery } from '../lib/router.js';
import { useStore } from '../lib/store.js';

/** @param {Api.Event | Api.AuditEntry} entry */
export const entryKey = ({ node, at_ms, number }) => `${node} ${at_ms} ${number}`;

/**
 * @template {Api.Event | Api.AuditEntry} T
 * @param {import('../lib/poll.js').Polled<T[]>} log
 * @param {import('../components/widgets.js').Column<T>[]} columns
 */
function useLogView(log, columns) {
  const text = useStore(route).query.get('q') ?? '';
  const words = text.toLowerCase().split(/\s+/);
  const matches = (/** @type {T} */ entry) => {
    const line = Object.values(entry).join(' ').toLowerCase();
    return words.every((word) => line.includes(word));
  };
  /** @type {typeof columns} */
  const all = [['Time', (entry) => dateTime(entry.at_ms), 'time'], ...columns];
  const render = (/** @type {T[]} */ rows) =>
    table(rows, entryKey, all, text ? 'No entry matches.' : 'Nothing has been recorded yet.');
  return html`
    <div class="toolbar">
      <${Search} label="Filter the entries" value=${text} change=${(/** @type {string} */ q) => setQuery({ q })} />
    </div>
    <div class="card">
      ${loaded(log, (entries) => html`
        <${Paged} key=${text} rows=${entries.filter(matches)} size=${50} render=${render} />`)}
    </div>`;
}

export const Events = () => html`
  <${PageHeader} title="Events" about="What the nodes that respond have recorded, newest first." />
  ${useLogView(useLog('GET /v1/events'), [
    ['Node', (event) => event.node, 'wide nowrap'],
    ['Event', (event) => sentence(event.what)],
  ])}`;

/** @param {Api.AuditEntry} entry */
function outcome({ outcome }) {
  const [, result, cause] = /^([^:]*):? ?(.*)$/s.exec(outcome) ?? [];
  const tone = result === 'done' ? 'good' : cause ? 'bad' : 'idle';
  return html`<${Badge} tone=${tone}>${result}<//>${cause && html`<small class="muted">${cause}</small>`}`;
}

export const Audit = () => html`
  <${PageHeader} title="Audit" about="Every change and every refused request, newest first." />
  ${useLogView(useLog('GET /v1/audit'), [
    ['Caller', (entry) => html`${entry.who}<small class="muted">${entry.from}, on ${entry.node}</small>`, 'wide nowrap'],
    ['Request', (entry) => html`<code>${entry.what}</code>`],
    ['Outcome', outcome],
  ])}`;
