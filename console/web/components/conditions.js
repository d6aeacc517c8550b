// Views of the cluster's conditions. The nodes decide what is wrong and how badly, and the console
// only selects from their list, which has the worst first.

import { count, dateTime, duration, sentence } from '../lib/format.js';
import { html } from '../lib/html.js';
import { volumeLink } from '../lib/router.js';
import { Facts, Meter, Notice, Paged, Prose } from './widgets.js';

const PAGE_SIZE = 4;

/** @type {Record<Api.Severity, import('./widgets.js').Tone>} */
export const TONES = { info: 'info', warning: 'warn', critical: 'bad' };

/** The conditions that make the cluster unhealthy. @param {Api.HealthSummary} [health] */
export const problemsOf = (health) => (health?.conditions ?? []).filter((it) => it.severity !== 'info');

/** The causes that concern a volume's protection and not its replicas. @type {Api.Cause[]} */
const BACKUP_CAUSES = ['backup-transfer', 'backup-damage', 'drill', 'schedule'];

/** The part of the console that a condition belongs to. @param {Api.Condition} condition */
export const areaOf = ({ cause, subject }) => (BACKUP_CAUSES.includes(cause) ? 'target' : (subject?.kind ?? 'cluster'));

/** @param {Api.Measurement[]} all */
export const measurements = (all) => html`
  <${Facts} entries=${all.map((it) => [it.label, html`<${Prose} text=${it.value} />`])} />`;

/** @param {{ conditions: Api.Condition[] }} props */
export function Conditions({ conditions }) {
  const render = (/** @type {Api.Condition[]} */ page) => page.map(notice);
  return conditions.length > 0 && html`
    <div class="conditions stack"><${Paged} rows=${conditions} size=${PAGE_SIZE} render=${render} /></div>`;
}

/** @param {Api.Condition} condition */
function notice({ subject, severity, summary, since_ms, progress, evidence, remedy, volumes }) {
  const affected = [...new Set(subject?.kind === 'volume' ? [subject.name, ...volumes] : volumes)];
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
    <//>`;
}
