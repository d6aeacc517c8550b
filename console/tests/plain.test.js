// The console in Chromium against a plain cluster of three nodes. The tests build on each other.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer, request } from 'node:http';
import { after, afterEach, before, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { actor, button, card, go, launch, open } from './browser.js';
import { ADDRESS, Cluster, until } from './cluster.js';

/** @type {Cluster} */
let cluster;
/** @type {import('playwright-core').Browser} */
let browser;
/** @type {import('./browser.js').Page} */
let page;
/** @type {string[]} */
let problems;

before(async () => {
  [cluster, browser] = await Promise.all([Cluster.start(['a', 'a', 'b']), launch()]);
  ({ page, problems } = await open(browser, cluster.url(0), { timezoneId: 'Asia/Kolkata' }));
});
afterEach(() => assert.deepEqual(problems.splice(0), []));
after(async () => {
  await browser.close();
  cluster.stop();
});

/** @param {string} name @returns {Promise<Api.VolumeStatus>} */
const volume = (name) => cluster.api(`v1/volumes/${name}`);
const dialog = () => page.getByRole('dialog');

const act = actor(() => ({ page, cluster }));

test('a volume is created by keyboard alone', async () => {
  await page.getByText('The cluster is ready').waitFor();
  await page.keyboard.press('Tab');
  await page.keyboard.press('Enter');
  await page.keyboard.press('Tab');
  await page.keyboard.press('Enter');
  await dialog().waitFor();
  await page.keyboard.type('db');
  await page.keyboard.press('Tab');
  await page.keyboard.type('64MiB');
  const command = await dialog().locator('.equivalent code').innerText();
  assert.equal(command, 'holdfast volume create db --size 64MiB');
  await page.keyboard.press('Enter');
  await page.locator('h1:focus', { hasText: 'db' }).waitFor();
  assert.equal((await volume('db')).size_bytes, 64 << 20);
  await cluster.shell(command);
});

test('an attached volume shows its engine, its zones, its load and a diagnosis', async () => {
  await act('Attach', { Node: 'node2' }, async () => (await volume('db')).attached?.node === 'node2');
  const fio = await cluster.fio('db', '--rw=randwrite --bs=4k --rate_iops=50 --time_based --runtime=120');
  const picture = card(page, 'Engine and replicas');
  await picture.getByText('Engine on node2').waitFor();
  await until(async () => (await picture.getByText('In sync').count()) === 3);
  const zones = await picture.locator('.zone').allInnerTexts();
  assert.deepEqual(zones.map((text) => text.match(/node\d|Zone \w/g)?.join()), ['node1,node2,Zone a', 'node3,Zone b']);
  await button(page, 'Explain').click();
  await card(page, 'IOPS').locator('.write dd', { hasText: /^[1-9]/ }).waitFor();
  await card(page, 'Latency').locator('.write dd', { hasText: /s$/ }).waitFor();
  assert.equal(await card(page, 'Diagnosis').locator('.copyable code').innerText(), 'holdfast explain db');
  fio.kill('SIGKILL');
});

test('each action on a volume works, and so does the command that it shows', async () => {
  const snapshots = async () => (await cluster.api('v1/volumes/db/snapshots')).length;
  await act('Grow', { 'New size': '0.125 GiB' }, async () => (await volume('db')).size_bytes === 128 << 20);
  await act('Move', { Node: 'node1' }, async () => (await volume('db')).attached?.node === 'node1');
  const isTaken = async () => (await snapshots()) === 1;
  await act('Snapshot', { Name: 'monday' }, isTaken, 'holdfast snapshot delete db@monday');
  await page.reload();
  await page.locator('.lane.snapshot .moment').waitFor();
  // The charts move the snapshot's buttons when they arrive, which would make a click miss.
  await page.locator('.loading').first().waitFor({ state: 'detached' });
  const hasOld = async () => (await volume('old')).origin?.snapshot === 'monday';
  await act('Clone db@monday', { 'Name of the clone': 'old' }, hasOld);
  await page.getByRole('link', { name: 'db@monday' }).click();
  await page.getByRole('heading', { level: 1, name: 'db' }).waitFor();
  const isCloned = async () => (await volume('copy')).origin?.volume === 'db';
  await act('Clone', { 'Name of the clone': 'copy' }, isCloned, 'holdfast volume delete copy');
  await page.reload();
  await page.getByRole('heading', { level: 1, name: 'copy' }).waitFor();
  const isGone = () => volume('copy').then((it) => it.phase === 'deleting', (error) => /no-volume/.test(error));
  await act('Delete', { 'Type copy to confirm': 'copy' }, isGone);
  await button(page, 'Trash').click();
  await act('Undelete copy', { Name: 'back' }, async () => (await volume('back')).origin?.volume === 'db');
  const trash = async () => /** @type {Api.DeletedVolume[]} */ (await cluster.api('v1/trash')).length;
  await act('Delete', { 'Time in the trash': '2h', 'Type back to confirm': 'back' }, async () => (await trash()) === 1);
  await button(page, 'Trash').click();
  await act('Purge back', { 'Type back to confirm': 'back' }, async () => (await trash()) === 0);
  // Below feature level 8, the dialog proposes a deletion that the cluster accepts.
  await page.route('**/v1/cluster/defaults', (route) => route.fulfill({ json: { min_replicas: 2, has_trash: false } }));
  await go(page, '#/volumes/old');
  await page.reload();
  await button(page, 'Delete').click();
  await page.getByText('The cluster has no trash').waitFor();
  assert.match(await page.getByRole('dialog').innerText(), /--trash[ =]none/);
  await page.unroute('**/v1/cluster/defaults');
  await page.reload();
  await go(page, '#/nodes');
  const limit = async () => /** @type {Api.VolumeDefaults} */ (await cluster.api('v1/cluster/defaults')).overcommit_percent;
  await act('Overcommitment', { 'Percent of capacity': '300' }, async () => (await limit()) === 300);
  await page.getByText('Overcommitment is limited to 300 %').waitFor();
  await act('Overcommitment', { 'Percent of capacity': '' }, async () => !(await limit()));
  await page.getByText('Overcommitment is not limited').waitFor();
  await go(page, '#/volumes/db');
  await act('Detach', { 'Type db to confirm': 'db' }, async () => !(await volume('db')).attached);
  await page.locator('button:focus', { hasText: 'Attach' }).waitFor();
  await act('Revert to db@monday', { 'Type db to confirm': 'db' }, async () => {
    const audit = /** @type {Api.AuditEntry[]} */ (await cluster.api('v1/audit'));
    return audit.some((entry) => entry.what.includes('/revert') && entry.outcome === 'done');
  });
  await act('Delete db@monday', { 'Type monday to confirm': 'monday' }, async () => (await snapshots()) === 0);
});

test('a destructive action needs the name, and a refusal shows its cause', async () => {
  await button(page, 'Delete').click();
  await dialog().getByLabel('Type db to confirm').fill('d');
  assert.ok(await button(dialog(), 'Delete').isDisabled());
  await page.keyboard.press('Enter');
  await page.keyboard.press('Escape');
  await page.locator('button:focus', { hasText: 'Delete' }).waitFor();
  await button(page, 'Grow').click();
  await dialog().getByLabel('New size').fill('4KiB');
  await page.keyboard.press('Enter');
  assert.match(await dialog().getByRole('alert').innerText(), /shrink/);
  await button(dialog(), 'Cancel').click();
  assert.equal((await volume('db')).phase, 'active');
});

test('a volume is backed up, and restored from a backup and to a time', async () => {
  await cluster.addTarget('offsite');
  await cluster.shell('holdfast volume attach db');
  await page.reload();
  /** @returns {Promise<Api.StoredVolume[]>} */
  const stored = () => cluster.api('v1/backup-targets/offsite/volumes');
  const hasFirst = async () => (await stored())[0]?.backups.some((backup) => backup.name === 'first');
  await act('Back up', { Name: 'first' }, () => until(hasFirst));
  await cluster.api('v1/volumes/db/protection', { target: 'offsite', keep_s: 3600 });
  await page.locator('.lane.backup .moment').first().waitFor();
  const source = async (/** @type {string} */ name) => (await volume(name)).backups?.restored_from ?? '';
  await act('Restore the backup db@first', {}, async () => (await source('db-restored')).endsWith('@first'));

  // The restorable time of an idle volume advances only once a minute.
  const fio = await cluster.fio('db', '--rw=randwrite --bs=4k --rate_iops=5 --time_based --runtime=120');
  const { until_ms } = await until(async () => {
    const [span] = (await cluster.api('v1/volumes/db/protection')).restorable;
    return span.until_ms - span.from_ms > 1000 && span;
  });
  fio.kill('SIGKILL');
  await go(page, '#/volumes/db');
  await page.reload();
  await page.locator('.lane.restorable .span').waitFor();
  // The field is in the browser's time zone, which is 5:30 ahead of UTC.
  const atMs = until_ms - (until_ms % 1000);
  const local = new Date(atMs + 5.5 * 3_600_000).toISOString().slice(0, 19).replace(/:00$/, '');
  const zone = await page.evaluate(() => Intl.DateTimeFormat().resolvedOptions().timeZone);
  const fields = { [`Time in ${zone}`]: local, 'Name of the new volume': 'then' };
  await act('Restore to a time', fields, async () => (await source('then')).endsWith(`@${atMs}`));
  await go(page, '#/volumes/db');
  await act('Delete the backup db@first', { 'Type first to confirm': 'first' }, async () => !(await hasFirst()));
});

test("claims are searchable, and users' text stays text", async () => {
  const hostile = `<img src=x onerror=alert(1)>"'\${1}</td><script>alert(2)</script>`;
  const labels = { 'kubernetes-namespace': 'Shop', 'kubernetes-claim': hostile, 'kubernetes-pods': 'pg-0', gone: 'x' };
  await cluster.api('v1/volumes', { name: 'pvc-1', size_bytes: 1 << 20 });
  await cluster.api('v1/volumes/pvc-1/labels', { labels });
  await cluster.api('v1/volumes/pvc-1/labels', { labels: { gone: null } });
  await assert.rejects(cluster.api('v1/volumes/pvc-1/labels', { labels: { big: 'x'.repeat(4096) } }), /4096 bytes/);
  assert.equal(Object.keys((await volume('pvc-1')).labels ?? {}).length, 3);
  await cluster.api('v1/volumes/pvc-1/snapshots', { name: 'odd', labels: { note: hostile } });

  await go(page, '#/volumes');
  await page.getByRole('link', { name: 'db', exact: true }).waitFor();
  await page.keyboard.type('/shop PG');
  await until(async () => (await page.locator('tbody .name').allInnerTexts()).join() === 'pvc-1');
  for (const [fragment, text] of [
    ['#/volumes?q=pvc-1', `Shop/${hostile} · pg-0`],
    ['#/volumes/pvc-1', `note=${hostile}`],
    ['#/protection', `note=${hostile}`],
    ['#/audit?q=onerror', '<img src=x onerror=alert(1)>'],
    [`#/volumes/${encodeURIComponent(hostile)}`, hostile],
    ['#/volumes/..', '".." is not a name'],
    ['#/%', 'This page does not exist'],
  ]) {
    await go(page, fragment);
    await page.getByText(text).first().waitFor();
    assert.equal(await page.locator('main img, main script').count(), 0, fragment);
  }
});

test('every page fits a phone, and the theme can be switched', async () => {
  await page.setViewportSize({ width: 360, height: 740 });
  for (const fragment of ['', 'volumes', 'volumes/pvc-1', 'nodes', 'protection', 'events', 'audit']) {
    await go(page, `#/${fragment}`);
    await until(async () => (await page.title()).toLowerCase().startsWith(fragment.split('/').at(-1) || 'overview'));
    await until(async () => (await page.locator('.loading').count()) === 0);
    assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 360, fragment);
  }
  await page.setViewportSize({ width: 1360, height: 860 });
  const background = () => page.evaluate(() => getComputedStyle(document.body).backgroundColor);
  const light = await background();
  await button(page, 'Use the dark theme').click();
  assert.notEqual(await background(), light);
});

test('another site can link to the console, but cannot frame it, call the API or rebind a name', async (t) => {
  const site = createServer((_, response) => {
    response.setHeader('content-type', 'text/html');
    response.end(`<a href="${cluster.url(0)}">console</a><iframe src="${cluster.url(0)}"></iframe>`);
  }).listen(0, ADDRESS);
  t.after(() => site.close());
  await once(site, 'listening');
  const { port } = /** @type {import('node:net').AddressInfo} */ (site.address());
  const { page: foreign, problems: blocked } = await open(browser, `http://other.test:${port}/`);
  await until(() => blocked.some((problem) => problem.includes('frame-ancestors')));
  await foreign.evaluate(
    (url) => fetch(url, { method: 'POST', mode: 'no-cors', body: '{"name":"forged","size_bytes":4096}' }).then(() => {}),
    `${cluster.url(0)}v1/volumes`,
  );
  await assert.rejects(volume('forged'), /no-volume/);
  await foreign.getByRole('link').click();
  await card(foreign, 'Data safety').waitFor();
  await foreign.goto(`http://rebound.test:${cluster.nodes[0].port}/`);
  await foreign.getByText('may be DNS rebinding').waitFor();
  await foreign.close();

  const response = await fetch(cluster.url(0));
  assert.match(response.headers.get('content-security-policy') ?? '', /^default-src 'none';(?!.*unsafe)/);
  const headers = { 'if-none-match': response.headers.get('etag') ?? '' };
  assert.equal((await fetch(cluster.url(0), { headers })).status, 304);
});

test("the console works behind a proxy's prefix, also without its trailing slash", async (t) => {
  const proxy = createServer((incoming, response) => {
    const [, path] = /^\/tools\/holdfast\/*(.*)/.exec(incoming.url ?? '') ?? [];
    if (path === undefined) return void response.writeHead(404).end();
    const { method, headers } = incoming;
    incoming.pipe(request(cluster.url(0) + path, { method, headers }, (reply) =>
      reply.pipe(response.writeHead(reply.statusCode ?? 502, reply.headers))).on('error', () => response.destroy()));
  }).listen(0, ADDRESS);
  t.after(() => proxy.close());
  await once(proxy, 'listening');
  const { port } = /** @type {import('node:net').AddressInfo} */ (proxy.address());
  const { page: proxied } = await open(browser, `http://${ADDRESS}:${port}/tools/holdfast?a=b#/volumes/db`);
  await card(proxied, 'Details').waitFor();
  assert.equal(proxied.url(), `http://${ADDRESS}:${port}/tools/holdfast/?a=b#/volumes/db`);
  await proxied.close();
});

test('a hidden tab sends no requests', async () => {
  await go(page, '#/');
  await page.getByText('The cluster is healthy').waitFor();
  const setHidden = (/** @type {boolean} */ value) => page.evaluate((value) => {
    Object.defineProperty(document, 'hidden', { value, configurable: true });
    document.dispatchEvent(new Event('visibilitychange'));
  }, value);
  await setHidden(true);
  await sleep(300);
  await assert.rejects(page.waitForRequest('**/v1/**', { timeout: 2500 }));
  await Promise.all([page.waitForRequest('**/v1/activity*'), setHidden(false)]);
});

test('a striped volume shows the replicas of every stripe', async () => {
  await cluster.shell('holdfast volume create wide --size 64MiB --stripes 8');
  const other = await open(browser, cluster.url(0));
  await go(other.page, '#/volumes/wide');
  for (let index = 0; index < 8; index++) {
    const stripe = other.page.getByRole('group', { name: `Stripe ${index}` });
    await until(async () => (await stripe.getByText('In sync').count()) === 3);
  }
  assert.deepEqual(other.problems, []);
  await other.page.close();
});

test('the page reports that its node has died, and another node shows the damage', async () => {
  cluster.kill(0);
  const notice = page.getByRole('alert').filter({ hasText: 'node1 does not respond' });
  await notice.waitFor();
  await page.getByText('The state of your data is unknown').waitFor();
  assert.ok(await button(page, 'Create volume').isDisabled());
  const link = await notice.getByRole('link', { name: 'node2' }).getAttribute('href');
  const other = await open(browser, link ?? '');
  await card(other.page, 'Data safety').getByText(/cluster needs attention|critical problem/).waitFor();
  await card(other.page, 'Conditions').getByText('node1').first().waitFor();
  await go(other.page, '#/volumes/old');
  await other.page.locator('.replica.bad', { hasText: 'node1' }).waitFor();
  assert.deepEqual(other.problems, []);
  cluster.startNode(0);
  await notice.waitFor({ state: 'detached' });
});
