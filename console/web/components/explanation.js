// The diagnosis of `holdfast explain`, for a volume or the cluster.

import { ApiError, call } from '../lib/api.js';
import { command } from '../lib/command.js';
import { sentence, time } from '../lib/format.js';
import { html } from '../lib/html.js';
import { volumeLink } from '../lib/router.js';
import { may } from '../lib/session.js';
import { useEffect, useRef, useState } from '../vendor/hooks.js';
import { Card, Copyable, Facts, Failure, Icon, Notice, Prose } from './widgets.js';

const TONES = { info: 'info', warning: 'warn', critical: 'bad' };

/** @param {Api.Measurement[]} all */
const facts = (all) => html`<${Facts} entries=${all.map((it) => [it.label, it.value])} />`;

/**
 * A diagnosis makes the nodes measure, so it runs only on request and when `trouble` changes.
 * @param {{ volume?: string, trouble: string }} props `trouble` is empty while all is healthy.
 */
export function Diagnosis({ volume, trouble }) {
  const operation = volume ? 'GET /v1/volumes/{name}/explain' : 'GET /v1/explain';
  const [result, setResult] = useState(
    /** @type {{ found?: Api.Explanation, error?: ApiError, atMs?: number }} */ ({}),
  );
  const [isBusy, setBusy] = useState(false);
  const latest = useRef(0);

  async function run() {
    const number = ++latest.current;
    setBusy(true);
    const outcome = await call(operation, { path: { name: volume ?? '' } }).then(
      (found) => ({ found, atMs: Date.now() }),
      (/** @type {ApiError} */ error) => ({ error }),
    );
    if (number !== latest.current) return;
    setResult(outcome);
    setBusy(false);
  }
  useEffect(() => {
    if (may(operation) && (trouble || latest.current > 0)) run();
  }, [trouble]);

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
          ${found.findings.map((finding) => html`<${Finding} finding=${finding} />`)}
          ${found.measurements.length > 0 && html`
            <details><summary>All measurements</summary>${facts(found.measurements)}</details>`}
          <${Copyable} text=${command('explain', volume ? [volume] : [])} />`
        : html`
          <p class="muted">
            Is ${volume ? 'this volume' : 'something'} slow or unavailable? Explain measures the clients,
            the network, the disks and the CPUs for two seconds, and names the cause.
          </p>`}
      </div>
    <//>`;
}

/** @param {{ finding: Api.Finding }} props */
const Finding = ({ finding }) => html`
  <${Notice} tone=${TONES[finding.severity]}>
    <strong>${sentence(finding.summary)}</strong>
    ${facts(finding.evidence)}
    <p><${Prose} text=${finding.remedy} /></p>
    ${finding.volumes.length > 0 && html`
      <p class="affected">
        Affects ${finding.volumes.map((name) => html`<a href=${volumeLink(name)}>${name}</a>`)}
      </p>`}
  <//>`;
