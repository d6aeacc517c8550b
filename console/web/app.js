// The console's entry point: it opens a session, and shows the page that the URL names.

import { Shell } from './components/shell.js';
import { Empty, PageHeader } from './components/widgets.js';
import { ApiError, rejection, setToken } from './lib/api.js';
import { keepFocus } from './lib/focus.js';
import { html } from './lib/html.js';
import { route } from './lib/router.js';
import { caller, may, openSession } from './lib/session.js';
import { Store, useStore } from './lib/store.js';
import { Audit, Events } from './pages/logs.js';
import { Nodes } from './pages/nodes.js';
import { Overview } from './pages/overview.js';
import { Protection } from './pages/protection.js';
import { SignIn, Unavailable } from './pages/sign-in.js';
import { Volume } from './pages/volume.js';
import { Volumes } from './pages/volumes.js';
import { useEffect, useRef } from './vendor/hooks.js';
import { render } from './vendor/preact.js';

/** @type {{ id: string, title: string, icon: string, needs: Api.Operation, view: Function }[]} */
const PAGES = [
  { id: '', title: 'Overview', icon: 'layout-dashboard', needs: 'GET /v1/health', view: Overview },
  { id: 'volumes', title: 'Volumes', icon: 'database', needs: 'GET /v1/search/volumes', view: Volumes },
  { id: 'nodes', title: 'Nodes', icon: 'server', needs: 'GET /v1/nodes', view: Nodes },
  { id: 'protection', title: 'Protection', icon: 'shield-check', needs: 'GET /v1/snapshots', view: Protection },
  { id: 'events', title: 'Events', icon: 'activity', needs: 'GET /v1/events', view: Events },
  { id: 'audit', title: 'Audit', icon: 'scroll-text', needs: 'GET /v1/audit', view: Audit },
];

const startFailure = new Store(/** @type {ApiError | null} */ (null));

function App() {
  const [identity, rejected, failure] = [useStore(caller), useStore(rejection), useStore(startFailure)];
  if (rejected) return html`<${SignIn} />`;
  if (identity) return html`<${Console} identity=${identity} />`;
  return failure && html`<${Unavailable} error=${failure} />`;
}

/** @param {{ identity: Api.CallerStatus }} props */
function Console({ identity }) {
  const { page: id, name } = useStore(route);
  const pages = PAGES.filter((page) => may(page.needs));
  const page = pages.find((page) => page.id === id);
  // A `user` token has one volume, and no other page.
  const volume = identity.volume ?? (id === 'volumes' ? name : undefined);
  const title = volume || page?.title || 'Not available';

  const isFirst = useRef(true);
  useEffect(() => {
    document.title = `${title} · Holdfast`;
    if (!isFirst.current) {
      document.querySelector('h1')?.focus({ preventScroll: true });
      scrollTo(0, 0);
    }
    isFirst.current = false;
  }, [title]);

  const content = volume
    ? html`<${Volume} key=${volume} name=${volume} />`
    : page
      ? html`<${page.view} />`
      : html`
          <${PageHeader} title=${title} />
          <${Empty}>This page does not exist, or your token may not open it.<//>`;
  return html`<${Shell} links=${pages} current=${id} caller=${identity}>${content}<//>`;
}

addEventListener('keydown', (event) => {
  const isTyping = event.target instanceof Element && event.target.closest('input, select, dialog');
  const search = document.querySelector('input[type=search]');
  if (event.key === '/' && !isTyping && search instanceof HTMLElement) {
    event.preventDefault();
    search.focus();
  }
});

// A refused token is dropped at once, because repeated failures lock the user's address out.
rejection.subscribe(() => rejection.value && setToken(null));
keepFocus();
render(html`<${App} />`, document.body);
openSession().catch((error) => startFailure.set(error));
