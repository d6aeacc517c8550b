// The small parts that all pages are made of.

import { ago, dateTime, sentence } from '../lib/format.js';
import { html } from '../lib/html.js';
import { useState } from '../vendor/hooks.js';
import icons from '../vendor/icons.js';
import { h } from '../vendor/preact.js';

/** @typedef {import('../lib/html.js').View} View */
/** @typedef {'good' | 'warn' | 'bad' | 'info' | 'idle'} Tone */

/** Each tone has its own icon, so that colour is never the only signal. */
export const TONE_ICONS = {
  good: 'circle-check', warn: 'triangle-exclamation-point', bad: 'circle-x', info: 'info', idle: 'info',
};

/** @param {{ name: string }} props */
export const Icon = ({ name }) => html`
  <svg class="icon" viewBox="0 0 24 24" aria-hidden="true">
    ${icons[name].map(([tag, attributes]) => h(tag, attributes))}
  </svg>`;

/** @param {{ tone: Tone, children: View }} props */
export const Badge = ({ tone, children }) => html`<span class="badge ${tone}">${children}</span>`;

/** @param {{ title: View, about?: View, children?: View }} props */
export const PageHeader = ({ title, about, children }) => html`
  <header class="page-header">
    <div><h1 tabindex="-1">${title}</h1>${about && html`<p class="muted">${about}</p>`}</div>
    <div class="buttons">${children}</div>
  </header>`;

/** @param {{ title: string, aside?: View, children: View }} props */
export const Card = ({ title, aside, children }) => html`
  <section class="card" aria-label=${title}>
    <header><h2 tabindex="-1">${title}</h2><div class="buttons">${aside}</div></header>
    ${children}
  </section>`;

/** @param {{ tone: Tone, children: View }} props */
export const Notice = ({ tone, children }) => html`
  <div class="notice ${tone}" role=${tone === 'bad' ? 'alert' : 'note'}>
    <${Icon} name=${TONE_ICONS[tone]} /><div>${children}</div>
  </div>`;

/** @param {{ error: import('../lib/api.js').ApiError }} props */
export const Failure = ({ error }) => html`
  <${Notice} tone="bad">
    <strong>${sentence(error.message)}</strong> <${Prose} text=${sentence(error.remedy)} />
  <//>`;

/** Text in which the API encloses commands in backticks. @param {{ text: string }} props */
export const Prose = ({ text }) =>
  text.split('`').map((part, index) => (index % 2 ? html`<code>${part}</code>` : part));

/** @param {{ children: View }} props */
export const Empty = ({ children }) => html`<p class="empty">${children}</p>`;

/**
 * Renders polled data, with its failure or a placeholder. The shell reports a lost connection.
 * @template T
 * @param {import('../lib/poll.js').Polled<T>} polled
 * @param {(data: T) => View} render
 */
export function loaded({ data, error }, render) {
  const failure = error && (error.status !== 0 || !data) && html`<${Failure} error=${error} />`;
  const placeholder = !error && html`<div class="loading" role="status" aria-label="Loading" />`;
  return html`${failure}${data === undefined ? placeholder : render(data)}`;
}

/** @param {{ value: number, tone?: Tone, label: string }} props The value is a percentage. */
export const Meter = ({ value, tone = 'info', label }) =>
  html`<progress class=${tone} max="100" value=${value} aria-label=${label} />`;

/** @param {{ ms: number }} props */
export const Ago = ({ ms }) => html`<time title=${dateTime(ms)}>${ago(ms)}</time>`;

/** @param {{ entries: [string, View][] }} props Entries without a value are omitted. */
export const Facts = ({ entries }) => html`
  <dl class="facts">
    ${entries.map(([name, value]) => value && html`<div><dt>${name}</dt><dd>${value}</dd></div>`)}
  </dl>`;

/**
 * A column's title, its cell, and its classes: `number`, and `wide` if phones omit it.
 * @template T
 * @typedef {[string, (row: T) => View, string?]} Column
 */

/**
 * @template T
 * @param {T[]} rows
 * @param {(row: T) => string} key
 * @param {Column<T>[]} columns
 * @param {View} empty
 */
export function table(rows, key, columns, empty) {
  if (rows.length === 0) return html`<${Empty}>${empty}<//>`;
  const title = (/** @type {string} */ text) => text || html`<span class="unseen">Actions</span>`;
  return html`
    <div class="table"><table>
      <thead><tr>
        ${columns.map(([text, , kind]) => html`<th scope="col" class=${kind}>${title(text)}</th>`)}
      </tr></thead>
      <tbody>
        ${rows.map((row) => html`
          <tr key=${key(row)}>
            ${columns.map(([, cell, kind]) => html`<td class=${kind}>${cell(row)}</td>`)}
          </tr>`)}
      </tbody>
    </table></div>`;
}

/** @param {{ offset: number, size: number, total: number, go: (offset: number) => void }} props */
export function Pager({ offset, size, total, go }) {
  if (offset === 0 && total <= size) return null;
  const [first, last] = [offset + 1, offset + size].map((n) => Math.min(n, total).toLocaleString('en'));
  return html`
    <nav class="pager" aria-label="Pages">
      <span class="muted">${first}–${last} of ${total.toLocaleString('en')}</span>
      <button aria-label="Previous page" disabled=${offset === 0}
        onClick=${() => go(Math.max(0, Math.min(offset, total) - size))}>
        <${Icon} name="chevron-left" />
      </button>
      <button aria-label="Next page" disabled=${offset + size >= total}
        onClick=${() => go(offset + size)}>
        <${Icon} name="chevron-right" />
      </button>
    </nav>`;
}

/**
 * Pages through rows that are all in memory.
 * @template T
 * @param {{ rows: T[], size: number, render: (rows: T[]) => View }} props
 */
export function Paged({ rows, size, render }) {
  const [chosen, go] = useState(0);
  const offset = chosen < rows.length ? chosen : 0;
  return html`
    ${render(rows.slice(offset, offset + size))}
    <${Pager} offset=${offset} size=${size} total=${rows.length} go=${go} />`;
}

/** @param {{ label: string, options: [string, string][], value: string, choose: (value: string) => void }} props */
export const Segments = ({ label, options, value, choose }) => html`
  <div class="segments" role="group" aria-label=${label}>
    ${options.map(([option, text]) => html`
      <button aria-pressed=${option === value} onClick=${() => choose(option)}>${text}</button>`)}
  </div>`;

/** @param {{ label: string, value: string, change: (value: string) => void }} props */
export const Search = ({ label, value, change }) => html`
  <label class="search">
    <${Icon} name="search" />
    <input type="search" aria-label=${label} placeholder=${label} value=${value} spellcheck=${false}
      onInput=${(/** @type {{ currentTarget: HTMLInputElement }} */ event) => change(event.currentTarget.value)} />
    <kbd aria-hidden="true">/</kbd>
  </label>`;

/** A command or address, with a button that copies it. @param {{ text: string }} props */
export function Copyable({ text }) {
  const [copied, setCopied] = useState('');
  /** @param {{ currentTarget: HTMLElement }} event */
  async function copy({ currentTarget }) {
    // Browsers offer the clipboard API only over HTTPS and on loopback.
    if (navigator.clipboard) {
      await navigator.clipboard.writeText(text);
    } else {
      getSelection()?.selectAllChildren(currentTarget.previousElementSibling ?? currentTarget);
      document.execCommand('copy');
    }
    setCopied(text);
  }
  return html`
    <div class="copyable">
      <code>${text}</code>
      <button type="button" class="quiet" aria-label=${copied === text ? 'Copied' : 'Copy'} onClick=${copy}>
        <${Icon} name=${copied === text ? 'check' : 'copy'} />
      </button>
    </div>`;
}
