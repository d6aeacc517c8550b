// The button, the dialog and the confirmation that every change goes through.

import { ApiError, call, lostSince } from '../lib/api.js';
import { plural, sentence } from '../lib/format.js';
import { html } from '../lib/html.js';
import { refreshAll } from '../lib/poll.js';
import { route } from '../lib/router.js';
import { may } from '../lib/session.js';
import { Store, useStore } from '../lib/store.js';
import { useLayoutEffect, useRef, useState } from '../vendor/hooks.js';
import { Copyable, Failure, Icon, Notice, Prose } from './widgets.js';

const TOAST_MS = 8000;

/** @typedef {import('../lib/html.js').View} View */
/** @typedef {Record<string, string>} Values A checkbox has the value `on` or is empty. */
/**
 * @typedef {object} Field
 * @property {string} name
 * @property {string} label
 * @property {'name' | 'path' | 'number' | 'text' | 'password' | 'lines' | 'checkbox' | 'datetime-local'} [type]
 * @property {[string, string][]} [options] The values and texts of a selection.
 * @property {string} [value]
 * @property {string} [hint]
 * @property {boolean} [optional]
 * @property {[number, number]} [range] The least and the greatest value of a number.
 * @property {(values: Values) => boolean} [when] Otherwise the field is hidden, and counts as empty.
 */
/** @typedef {Partial<Record<'size' | 'rate' | 'duration' | 'tags' | 'scope', string>>} Typed */
/** @typedef {[Api.Operation, import('../lib/api.js').Arguments]} Step */
/**
 * @typedef {object} Plan
 * @property {string} command The equivalent command line.
 * @property {import('../lib/api.js').Arguments} request
 * @property {Step[]} [further] Requests that follow it in order. A retry skips those that succeeded.
 * @property {string} done What the user is told afterwards.
 * @property {string} [next] The page to open afterwards.
 */
/**
 * @typedef {object} Action
 * @property {string} verb The text of its buttons.
 * @property {string} [submit] The text of the dialog's button, if it differs.
 * @property {string} [icon]
 * @property {string} title
 * @property {View} about
 * @property {Api.Operation} operation
 * @property {Field[]} [fields]
 * @property {string} [confirm] The name that the user must type, if the action is destructive.
 * @property {string | false} [warning]
 * @property {string | false} [blocked] Why the action is not possible now.
 * @property {boolean} [isLoading] The choices of a field have not arrived yet.
 * @property {(values: Values) => Typed} [typed] The texts that the node parses when the form is submitted.
 * @property {(values: Values, parsed: Api.ParsedValues) => Plan} plan Until then, `parsed` is empty and only
 *   the command is used.
 */

const opened = new Store(/** @type {Action | null} */ (null));
const toast = new Store(/** @type {{ done: string, notice?: string | null } | null} */ (null));
route.subscribe(() => opened.set(null));

/**
 * Renders nothing if the user's role may not perform the action.
 * @param {{ action: Action, kind?: 'primary' | 'small' }} props
 */
export function ActionButton({ action, kind }) {
  const isLost = useStore(lostSince) !== null;
  return may(action.operation) && html`
    <button class=${kind} aria-label=${kind === 'small' ? action.title : undefined}
      disabled=${isLost || action.isLoading} onClick=${() => opened.set(action)}>
      ${kind !== 'small' && action.icon && html`<${Icon} name=${action.icon} />`}${action.verb}
    </button>`;
}

/** The buttons of a table row. @param {(Action | false)[]} actions */
export const rowActions = (actions) => html`
  <div class="buttons">
    ${actions.map((action) => action && html`<${ActionButton} action=${action} kind="small" />`)}
  </div>`;

/** Shows the open dialog, and the outcome of the last action. */
export function ActionHost() {
  const [action, message] = [useStore(opened), useStore(toast)];
  return html`
    ${action && html`<${Dialog} key=${action} action=${action} />`}
    <div class="toasts" role="status">
      ${message && html`
        <${Notice} tone="good">
          <strong>${message.done}</strong> ${sentence(message.notice ?? '')}
          <button class="quiet" aria-label="Dismiss" onClick=${() => toast.set(null)}>
            <${Icon} name="x" />
          </button>
        <//>`}
    </div>`;
}

/**
 * Has the node parse the texts that are not empty, as the command line would (ADR 0116).
 * @param {Typed} typed
 * @returns {Promise<Api.ParsedValues>}
 */
async function parse(typed) {
  const texts = Object.entries(typed).filter(([, text]) => text);
  return texts.length > 0 ? call('GET /v1/values', { query: Object.fromEntries(texts) }) : {};
}

/** @param {{ action: Action }} props */
function Dialog({ action }) {
  const { fields = [], confirm, blocked } = action;
  const dialog = useRef(/** @type {HTMLDialogElement | null} */ (null));
  const [values, setValues] = useState(
    Object.fromEntries(fields.map((it) => [it.name, it.value ?? it.options?.[0]?.[0] ?? ''])),
  );
  const [isBusy, setBusy] = useState(false);
  const [error, setError] = useState(/** @type {ApiError | null} */ (null));
  const succeeded = useRef(/** @type {Set<string>} */ (new Set())).current;
  useLayoutEffect(() => dialog.current?.showModal(), []);
  // On a small screen, a failure appears below the visible part of the dialog.
  useLayoutEffect(() => void (error && dialog.current?.scrollTo(0, dialog.current.scrollHeight)), [error]);

  const shown = fields.filter((it) => it.when?.(values) ?? true);
  const entered = Object.fromEntries(fields.map((it) => [it.name, shown.includes(it) ? values[it.name] : '']));
  const isConfirmed = confirm === undefined || values.confirmation === confirm;
  /** @type {Field[]} */
  const inputs = confirm === undefined
    ? shown
    : [...shown, { name: 'confirmation', label: `Type ${confirm} to confirm`, type: 'text' }];

  /** @param {Event} event */
  async function submit(event) {
    event.preventDefault();
    if (isBusy || !isConfirmed) return;
    setBusy(true);
    setError(null);
    try {
      const plan = action.plan(entered, await parse(action.typed?.(entered) ?? {}));
      let response;
      for (const step of [/** @type {Step} */ ([action.operation, plan.request]), ...(plan.further ?? [])]) {
        if (!succeeded.has(JSON.stringify(step))) response = await call(...step);
        succeeded.add(JSON.stringify(step));
      }
      const { notice } = /** @type {{ notice?: string | null }} */ (response ?? {});
      const message = { done: plan.done, notice };
      toast.set(message);
      // A notice may be a warning, so it stays until it is dismissed.
      if (!notice) setTimeout(() => toast.value === message && toast.set(null), TOAST_MS);
      if (plan.next && opened.value === action) location.hash = plan.next;
      dialog.current?.close();
    } catch (failure) {
      if (!(failure instanceof ApiError)) throw failure;
      // The user may have closed the dialog while the request ran, and must still see the failure.
      if (opened.value === action) setError(failure);
      else opened.set({ ...action, blocked: sentence(failure.message) });
    }
    setBusy(false);
    refreshAll();
  }

  const close = () => dialog.current?.close();
  return html`
    <dialog ref=${dialog} aria-labelledby="dialog-title" onClose=${() => opened.value === action && opened.set(null)}>
      <form onSubmit=${submit}>
        <h2 id="dialog-title">${action.title}</h2>
        <div class="muted">${action.about}</div>
        ${(blocked || action.warning) && html`
          <${Notice} tone="warn"><${Prose} text=${blocked || action.warning} /><//>`}
        ${!blocked && html`
          ${inputs.map((field) => html`
            <${Input} key=${field.name} field=${field} value=${values[field.name] ?? ''}
              change=${(/** @type {string} */ value) => setValues((all) => ({ ...all, [field.name]: value }))} />`)}
          <div class="equivalent">
            <span class="muted">The same on the command line</span>
            <${Copyable} text=${action.plan(entered, {}).command} />
          </div>`}
        ${error && html`<${Failure} error=${error} />`}
        ${error && succeeded.size > 0 && html`
          <p class="muted">${plural(succeeded.size, 'step')} succeeded before that. Try again to do the rest.</p>`}
        <footer class="buttons">
          <button type="button" onClick=${close}>${isBusy || blocked ? 'Close' : 'Cancel'}</button>
          ${!blocked && html`
            <button class=${confirm === undefined ? 'primary' : 'danger'} aria-busy=${isBusy}
              autofocus=${inputs.length === 0} disabled=${!isConfirmed}>${action.submit ?? action.verb}</button>`}
        </footer>
      </form>
    </dialog>`;
}

/** The attributes of each type of field. @type {Record<string, object>} */
const ATTRIBUTES = {
  name: { pattern: '[a-z0-9][a-z0-9\\-]{0,62}', title: 'Use up to 63 of a-z, 0-9 and "-".' },
  path: { pattern: '/.*', title: 'Enter an absolute path.' },
  password: { type: 'password' },
  number: { type: 'number', min: 1 },
  'datetime-local': { type: 'datetime-local', step: 1 },
};

/** @param {{ field: Field, value: string, change: (value: string) => void }} props */
function Input({ field: { name, label, type = 'text', options, hint, optional, range }, value, change }) {
  /** @param {{ currentTarget: HTMLInputElement }} event */
  function onInput({ currentTarget: input }) {
    change(type === 'checkbox' && !input.checked ? '' : input.value);
  }
  const id = `field-${name}`;
  const common = { id, onInput, 'aria-describedby': hint && `${id}-hint` };
  const control = options
    ? html`
        <select ...${common} value=${value} required=${!optional}>
          ${options.map(([option, text]) => html`<option value=${option}>${text}</option>`)}
        </select>`
    : type === 'checkbox'
      ? html`<input ...${common} type="checkbox" checked=${value !== ''} />`
      : html`
          <${type === 'lines' ? 'textarea' : 'input'} ...${common} ...${ATTRIBUTES[type]} ...${range && { min: range[0], max: range[1] }}
            value=${value} required=${!optional} autocomplete="off" autocapitalize="none" spellcheck=${false} />`;
  return html`
    <div class="field ${type}">
      <label for=${id}>${label}</label>${control}
      ${hint && html`<small id="${id}-hint" class="muted">${hint}</small>`}
    </div>`;
}
