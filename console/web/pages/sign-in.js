// The pages that are shown without a session.

import { Copyable, Failure, Notice } from '../components/widgets.js';
import { ApiError, setToken } from '../lib/api.js';
import { command } from '../lib/command.js';
import { html } from '../lib/html.js';
import { caller, openSession } from '../lib/session.js';
import { useState } from '../vendor/hooks.js';

/** @param {{ title: string, children: import('../lib/html.js').View }} props */
const Panel = ({ title, children }) => html`
  <main class="entrance">
    <div class="card stack">
      <span class="brand"><img src="console/logo.svg" alt="" />Holdfast</span>
      <h1>${title}</h1>
      ${children}
    </div>
  </main>`;

/** @param {{ error: ApiError }} props */
export const Unavailable = ({ error }) => html`
  <${Panel} title="The console cannot use this node">
    <${Failure} error=${error} />
    <button onClick=${() => location.reload()}>Try again</button>
  <//>`;

export function SignIn() {
  const [error, setError] = useState(/** @type {ApiError | null} */ (null));
  const overTls = html`<a href=${location.href.replace(/^http:/, 'https:')}>open it over HTTPS</a>`;
  // Plain HTTP is private only on loopback, where a tunnel may carry it to the node over TLS.
  if (!isSecureContext) {
    return html`
      <${Panel} title="This cluster needs HTTPS">
        <p>The console never sends a token over an unencrypted network, so ${overTls}.</p>
      <//>`;
  }

  /** @param {Event & { currentTarget: HTMLFormElement }} event */
  async function submit(event) {
    event.preventDefault();
    const hadSession = caller.value !== null;
    setToken(String(new FormData(event.currentTarget).get('token')).trim());
    try {
      await openSession();
      // The new token may see less than the pages have cached.
      if (hadSession) location.reload();
    } catch (failure) {
      if (!(failure instanceof ApiError)) throw failure;
      setToken(null);
      setError(failure);
    }
  }
  return html`
    <${Panel} title="Sign in">
      ${caller.value && !error && html`<${Notice} tone="warn">Your access has ended. Enter a valid token.<//>`}
      <form class="stack" onSubmit=${submit}>
        <div class="field">
          <label for="token">API token</label>
          <input id="token" name="token" type="password" pattern="\\s*[!-~]+\\s*" required autofocus
            autocomplete="current-password" />
          <small class="muted">The token is kept in this tab until you close it or sign out.</small>
        </div>
        ${error && html`<${Failure} error=${error} />`}
        <button class="primary">Sign in</button>
      </form>
      ${location.protocol === 'http:' && html`
        <p class="muted">Unless this address is a TLS tunnel to the node, ${overTls}.</p>`}
      <div class="equivalent">
        <span class="muted">To create a token, run this on a node</span>
        <${Copyable} text=${command('token create', [], { role: 'operator' })} />
      </div>
    <//>`;
}
