// Views of the cluster's conditions. The nodes decide what is wrong and how badly, and the console
// only selects from their list, which has the worst first.

import { count, dateTime, duration, plural, sentence } from '../lib/format.js';
import { html } from '../lib/html.js';
import { volumeLink } from '../lib/router.js';
import { Facts, Meter, Notice, Paged, Prose } from './widgets.js';

const PAGE_SIZE = 4;
const FOLDED_PAGE_SIZE = 10;

/** @type {Record<Api.Severity, import('./widgets.js').Tone>} */
export const TONES = { info: 'info', warning: 'warn', critical: 'bad' };

/** The conditions that make the cluster unhealthy. @param {Api.HealthSummary} [health] */
export const problemsOf = (health) => (health?.conditions ?? []).filter((it) => it.severity !== 'info');

/** The causes that concern a volume's protection and not its replicas. @type {Api.Cause[]} */
const BACKUP_CAUSES = ['backup-transfer', 'backup-damage', 'backup-diverged', 'drill', 'schedule'];

/** The part of the console that a condition belongs to. @param {Api.Condition} condition */
export const areaOf = ({ cause, subject }) => (BACKUP_CAUSES.includes(cause) ? 'target' : (subject?.kind ?? 'cluster'));

/** @param {Api.Measurement[]} all */
export const measurements = (all) => html`
  <${Facts} entries=${all.map((it) => [it.label, html`<${Prose} text=${it.value} />`])} />`;

/** @typedef {{ cause: Api.Condition, folded: Api.Condition[] }} Group */

/**
 * Groups each condition under the one that it follows from, and the same condition of several volumes
 * under the first. A group takes the place of its worst member.
 * @param {Api.Condition[]} conditions
 * @returns {Group[]}
 */
function fold(conditions) {
  /** @type {Map<Api.Condition, Api.Condition[]>} */
  const groups = new Map();
  for (const it of conditions) {
    const isSource = (/** @type {Api.Condition} */ { cause, subject }) =>
      cause === it.follows?.cause && subject?.name === it.follows.subject.name;
    const isAlike = (/** @type {Api.Condition} */ other) =>
      [it, other].every(({ subject }) => subject?.kind === 'volume') && it.subject?.name !== other.subject?.name &&
      /** @type {const} */ (['cause', 'category', 'severity', 'node']).every((key) => it[key] === other[key]);
    const cause = conditions.find(isSource) ?? [...groups.keys()].find(isAlike) ?? it;
    groups.set(cause, [...(groups.get(cause) ?? []), ...(cause === it ? [] : [it])]);
  }
  return [...groups].map(([cause, folded]) => ({ cause, folded }));
}

/** @param {{ conditions: Api.Condition[] }} props */
export function Conditions({ conditions }) {
  const render = (/** @type {Group[]} */ page) => page.map(notice);
  return conditions.length > 0 && html`
    <div class="conditions stack"><${Paged} rows=${fold(conditions)} size=${PAGE_SIZE} render=${render} /></div>`;
}

/** @param {Group} group */
function consequences({ cause, folded }) {
  const volumesIn = (/** @type {string | undefined} */ category) =>
    new Set(folded.filter((it) => it.category === category).map((it) => it.subject?.name)).size;
  const categories = [...new Set(folded.map((it) => it.category))];
  const render = (/** @type {Api.Condition[]} */ page) => html`
    <ul>
      ${page.map(({ subject, summary }) => html`
        <li><a href=${volumeLink(subject?.name ?? '')}><${Prose} text=${sentence(summary)} /></a></li>`)}
    </ul>`;
  return html`
    <details>
      <summary>
        ${cause.subject?.kind === 'volume'
          ? `The same for ${plural(volumesIn(cause.category), 'more volume')}`
          : `Consequences: ${categories.map((it) => `${it} (${count(volumesIn(it))})`).join(', ')}`}
      </summary>
      <${Paged} rows=${folded} size=${FOLDED_PAGE_SIZE} render=${render} />
    </details>`;
}

/** @param {Group} group */
function notice({ cause, folded }) {
  const { subject, summary, since_ms, progress, evidence, remedy, volumes } = cause;
  const severity = folded[0]?.severity === 'critical' ? 'critical' : cause.severity;
  const affected = [...new Set(subject?.kind === 'volume' ? [subject.name, ...volumes] : folded[0] ? [] : volumes)];
  return html`
    <${Notice} tone=${TONES[severity]}>
      <header>
        <strong><${Prose} text=${sentence(summary)} /></strong>
        ${since_ms ? html`
          <time class="muted" aria-live="off" title=${dateTime(since_ms)}>for ${duration((Date.now() - since_ms) / 1000)}</time>` : null}
      </header>
      ${progress && progress.total > 0 && html`
        <div class="gauge">
          <${Meter} value=${(100 * progress.done) / progress.total} tone=${TONES[severity]} label="Progress" />
          <small class="muted">${count(progress.done)} of ${count(progress.total)} replicas moved</small>
        </div>`}
      ${measurements(evidence)}
      <p><${Prose} text=${sentence(remedy)} /></p>
      ${affected.length > 0 && html`
        <p class="affected">Affects ${affected.map((name) => html`<a href=${volumeLink(name)}>${name}</a>`)}</p>`}
      ${folded.length > 0 && consequences({ cause, folded })}
    <//>`;
}
