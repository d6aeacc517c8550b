// A time axis with lanes for snapshots, backups and restorable spans.

import { dateTime } from '../lib/format.js';
import { html } from '../lib/html.js';

const [MINUTE, HOUR, DAY] = [60_000, 3_600_000, 86_400_000];
const TICK_STEPS = [15_000, MINUTE, 5 * MINUTE, 15 * MINUTE, HOUR, 6 * HOUR, DAY, 7 * DAY, 30 * DAY, 180 * DAY];
const TICKS_MAX = 7;

/** A moment, or a span if it has `untilMs`. @typedef {{ name: string, atMs: number, untilMs?: number }} Mark */
/** @typedef {{ kind: string, title: string, marks: Mark[] }} Lane */

/** @param {{ lanes: Lane[], spanMs: number }} props With a `spanMs` of 0, all marks are shown. */
export function Timeline({ lanes, spanMs }) {
  const marks = lanes.flatMap((lane) => lane.marks);
  const end = marks.reduce((last, it) => Math.max(last, it.untilMs ?? it.atMs), Date.now());
  const oldest = marks.reduce((first, it) => Math.min(first, it.atMs), end - MINUTE);
  const start = end - (spanMs || (end - oldest) * 1.04);
  const at = (/** @type {number} */ ms) => (100 * (Math.max(ms, start) - start)) / (end - start);

  const step = TICK_STEPS.find((step) => (end - start) / step <= TICKS_MAX) ?? (end - start) / TICKS_MAX;
  const zoneMs = new Date().getTimezoneOffset() * MINUTE;
  const first = Math.ceil((start - zoneMs) / step) * step + zoneMs;
  const ticks = Array.from({ length: TICKS_MAX }, (_, n) => first + n * step).filter((ms) => at(ms) < 92);
  const label = (/** @type {number} */ ms) =>
    step >= DAY ? dateTime(ms).slice(5, 10) : dateTime(ms).slice(11, step < MINUTE ? 19 : 16);

  const mark = (/** @type {Mark} */ { name, atMs, untilMs }) => untilMs === undefined
    ? html`<i class="moment" style=${{ left: `${at(atMs)}%` }} title="${name}, ${dateTime(atMs)}" />`
    : html`<i class="span" style=${{ left: `${at(atMs)}%`, right: `${100 - at(untilMs)}%` }}
        title="${name}, ${dateTime(atMs)} to ${dateTime(untilMs)}" />`;
  const summary = lanes.map((lane) => `${lane.title}: ${lane.marks.length}`).join(', ');
  return html`
    <div class="timeline" role="img" aria-label="Timeline. ${summary}">
      ${lanes.map(({ kind, title, marks }) => html`
        <span>${title}</span>
        <div class="lane ${kind}">${marks.filter((it) => (it.untilMs ?? it.atMs) >= start).map(mark)}</div>`)}
      <span />
      <div class="ticks">
        ${ticks.map((ms) => html`<small style=${{ left: `${at(ms)}%` }}>${label(ms)}</small>`)}
        <small class="now">Now</small>
      </div>
    </div>`;
}
