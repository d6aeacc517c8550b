// The frame around every page: the navigation, the user, and the notice of a lost node.

import { lostSince } from '../lib/api.js';
import { useHealth, useNodes } from '../lib/data.js';
import { count, time } from '../lib/format.js';
import { html } from '../lib/html.js';
import { route } from '../lib/router.js';
import { signOut } from '../lib/session.js';
import { useStore } from '../lib/store.js';
import { theme, toggleTheme } from '../lib/theme.js';
import { ActionHost } from './action.js';
import { areaOf, problemsOf } from './conditions.js';
import { Icon, Notice } from './widgets.js';

/** @typedef {{ id: string, title: string, icon: string }} Link */

/** @param {{ links: Link[], current: string, caller: Api.CallerStatus, children: import('../lib/html.js').View }} props */
export function Shell({ links, current, caller, children }) {
  const [lostMs, isDark] = [useStore(lostSince), useStore(theme) === 'dark'];
  const [health, nodes] = [useHealth().data, useNodes().data ?? []];
  const tally = (/** @type {string[]} */ ...areas) => problemsOf(health).filter((it) => areas.includes(areaOf(it))).length;
  /** @type {Record<string, number | undefined>} */
  const problems = { volumes: tally('volume'), nodes: tally('cluster', 'node', 'disk'), protection: tally('target') };
  return html`
    <button class="skip" onClick=${() => document.querySelector('h1')?.focus()}>Skip to the content</button>
    <aside class="sidebar">
      <a class="brand" href="#/"><img src="console/logo.svg" alt="" />Holdfast</a>
      <nav aria-label="Main">
        ${links.map(({ id, title, icon }) => html`
          <a href="#/${id}" aria-current=${id === current ? 'page' : undefined}>
            <${Icon} name=${icon} /><span>${title}</span>
            ${Boolean(problems[id]) && html`
              <b class="tally">${count(problems[id])}<span class="unseen"> unresolved</span></b>`}
          </a>`)}
      </nav>
      <footer>
        <div class="identity">
          <strong><i class="dot ${lostMs === null ? 'good' : 'bad'}" />${caller.node}</strong>
          <small class="muted">${caller.secure ? `${caller.name} (${caller.role})` : 'No sign-in required'}</small>
        </div>
        <button class="quiet" aria-label="Use the ${isDark ? 'light' : 'dark'} theme" onClick=${toggleTheme}>
          <${Icon} name=${isDark ? 'sun' : 'moon'} />
        </button>
        ${caller.secure && html`
          <button class="quiet" aria-label="Sign out" onClick=${signOut}><${Icon} name="log-out" /></button>`}
      </footer>
    </aside>
    <main>
      ${lostMs !== null && html`<${Lost} caller=${caller} nodes=${nodes} sinceMs=${lostMs} />`}
      <div class="page ${lostMs === null ? '' : 'outdated'}">${children}</div>
    </main>
    <${ActionHost} />`;
}

/** @param {{ caller: Api.CallerStatus, nodes: Api.NodeStatus[], sinceMs: number }} props */
function Lost({ caller, nodes, sinceMs }) {
  useStore(route);
  const others = nodes.filter(({ name, api }) => name !== caller.node && /^[\w.:[\]-]+$/.test(api));
  const link = (/** @type {Api.NodeStatus} */ { name, api }) =>
    html`<a class="button" href="${caller.secure ? 'https' : 'http'}://${api}/${location.hash}">${name}</a>`;
  return html`
    <div class="lost">
      <${Notice} tone="bad">
        <strong>${caller.node} does not respond.</strong>
        ${' '}This page shows the state at ${time(sinceMs)}, and keeps trying to reconnect.
        ${others.length > 0 && html`
          <div class="buttons">
            Continue on
            ${others.toSorted((a, b) => Number(b.online) - Number(a.online)).slice(0, 8).map(link)}
          </div>`}
      <//>
    </div>`;
}
