// The diagnosis of `holdfast explain`, for a volume or the cluster.

import { ApiError, call } from '../lib/api.js';
import { command } from '../lib/command.js';
import { sentence, time } from '../lib/format.js';
import { html } from '../lib/html.js';
import { may } from '../lib/session.js';
import { useState } from '../vendor/hooks.js';
import { Conditions, measurements } from './conditions.js';
import { Card, Copyable, Failure, Icon } from './widgets.js';

/** A diagnosis makes the nodes measure, so it runs only on request. @param {{ volume?: string }} props */
export function Diagnosis({ volume }) {
  const operation = volume ? 'GET /v1/volumes/{name}/explain' : 'GET /v1/explain';
  const [result, setResult] = useState(
    /** @type {{ found?: Api.Explanation, error?: ApiError, atMs?: number }} */ ({}),
  );
  const [isBusy, setBusy] = useState(false);

  async function run() {
    setBusy(true);
    const outcome = await call(operation, { path: { name: volume ?? '' } }).then(
      (found) => ({ found, atMs: Date.now() }),
      (/** @type {ApiError} */ error) => ({ error }),
    );
    setResult(outcome);
    setBusy(false);
  }

  const { found, error, atMs = 0 } = result;
  const button = html`
    ${found && html`<span class="muted">at ${time(atMs)}</span>`}
    <button aria-busy=${isBusy} onClick=${() => isBusy || run()}>
      <${Icon} name="stethoscope" />${isBusy ? 'Measuring' : 'Explain'}
    </button>`;
  return may(operation) && html`
    <${Card} title="Diagnosis" aside=${button}>
      <div class="body stack" aria-live="polite">
        ${error && html`<${Failure} error=${error} />`}
        ${found ? html`
          ${found.findings.length === 0 && html`<p>${sentence(found.summary)}</p>`}
          <${Conditions} conditions=${found.findings} />
          ${found.measurements.length > 0 && html`
            <details><summary>All measurements</summary>${measurements(found.measurements)}</details>`}
          <${Copyable} text=${command('explain', volume ? [volume] : [])} />`
        : html`
          <p class="muted">
            Is ${volume ? 'this volume' : 'something'} slow or unavailable? Explain measures the clients,
            the network, the disks and the CPUs for two seconds, and names the cause.
          </p>`}
      </div>
    <//>`;
}
