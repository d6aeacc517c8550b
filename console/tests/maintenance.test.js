// An operator changes settings, frees space, replaces a disk and retires a node, all on a phone. The
// tests build on each other.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { after, afterEach, before, test } from 'node:test';
import { actor, button, card, go, launch, open, submit } from './browser.js';
import { Cluster, until } from './cluster.js';

const viewport = { width: 360, height: 740 };
/** @type {Cluster} */
let cluster;
/** @type {import('playwright-core').Browser} */
let browser;
/** @type {import('./browser.js').Page} */
let page;
/** @type {string[]} */
let problems;

before(async () => {
  [cluster, browser] = await Promise.all([Cluster.start(['a', 'b', 'c']), launch()]);
  await cluster.shell('holdfast volume create db --size 16MiB; holdfast volume attach db');
  ({ page, problems } = await open(browser, `${cluster.url(0)}#/volumes/db`, { viewport }));
});
afterEach(async () => {
  assert.deepEqual(problems.splice(0), []);
  assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), viewport.width);
});
after(async () => {
  await browser.close();
  cluster.stop();
});

const act = actor(() => ({ page, cluster }));
/** @returns {Promise<Api.VolumeStatus>} */
const db = () => cluster.api('v1/volumes/db');
/** @returns {Promise<Api.NodeStatus | undefined>} */
const node3 = async () => (await cluster.api('v1/nodes'))[2];
const disksOfNode2 = async () =>
  /** @type {Api.DiskStatus[]} */ (await cluster.api('v1/disks')).filter((it) => it.node === 'node2');

/** @param {string} name @param {Record<string, string>} fields @param {RegExp} cause */
async function refused(name, fields, cause) {
  await submit(page, name, fields);
  assert.match(await page.getByRole('dialog').getByRole('alert').innerText(), cause);
  await page.keyboard.press('Escape');
}

test("a volume's limits and placement are changed, and untouched fields keep their values", async () => {
  await cluster.api('v1/volumes/db/qos', { max_bytes_per_s: 500_000_001 });
  await page.reload();
  const has = (/** @type {string} */ expected) => async () => {
    const { qos } = await db();
    return [qos?.max_iops, qos?.max_bytes_per_s, qos?.weight].join() === expected;
  };
  await act('Change the limits of db', { IOPS: '5000', Weight: '200' }, has('5000,500000001,200'));
  await card(page, 'Details').getByText('5,000 IOPS').waitFor();
  await act('Change the limits of db', { IOPS: '', 'Bandwidth per second': '1GiB' }, has(`,${2 ** 30},200`));
  await act('Change the placement of db', { Zones: 'hard', 'Keep a replica on the attached node': true }, async () => {
    const { placement } = await db();
    return placement?.zones === 'hard' && placement.local;
  });
});

test('two snapshots free together what neither frees alone', async () => {
  const write = async () => once(await cluster.fio('db', '--rw=write --bs=1M --size=4M'), 'exit');
  await write();
  await cluster.shell('holdfast snapshot create db a; holdfast snapshot create db b');
  await write();
  await cluster.shell('holdfast snapshot create db c');
  await page.reload();
  await page.getByText('4 MiB written').first().waitFor();
  await page.getByLabel('Select a').check();
  await page.getByText('frees 0 B per replica').waitFor();
  await page.getByLabel('Select b').check();
  await page.getByText('frees 4 MiB per replica, and 12 MiB in all').waitFor();
  await act('Delete selected', { 'Type db to confirm': 'db' }, async () => (await db()).snapshots === 1);
  await card(page, 'Snapshots and backups').locator('h2:focus').waitFor();
});

test("another node's disk is configured, replaced and removed", async () => {
  await go(page, '#/nodes');
  const [{ id, path }] = await disksOfNode2();
  const [name, confirmed] = [`the disk ${path} of node2`, { 'Type node2 to confirm': 'node2' }];
  const old = async () => (await disksOfNode2()).find((it) => it.id === id);
  assert.match(await card(page, 'node2').locator('.space small').innerText(), /B used.*B free.*of .*iB$/);
  await act(`Change the tags of ${name}`, { Tags: 'hdd, old' }, async () => (await old())?.tags?.join() === 'hdd,old');
  await act(`Change the limits of ${name}`, { Full: '99' }, async () => (await old())?.limits?.full === 99);
  await act(`Change the limits of ${name}`, { "Use the nodes' settings instead": true }, async () => !(await old())?.limits?.own);
  await act(`Drain ${name}`, confirmed, async () => (await old())?.draining);
  await act(`Stop draining ${name}`, {}, async () => !(await old())?.draining);

  const at = (/** @type {string} */ dir) => ({ 'Path of the new disk': `${cluster.dir}/${dir}` });
  await refused(`Replace ${name}`, at('node1.log/disk'), /node1\.log/);
  assert.ok(!(await old())?.draining);
  await refused('Add a disk to node2', { ...at('new'), Overwrite: '0' }, /plain cluster/);
  await cluster.shell('mkdir new spare');
  const command = await submit(page, `Replace ${name}`, { ...at('new'), Capacity: '1GiB' });
  await card(page, 'node2').getByText('Drained', { exact: true }).waitFor();
  await cluster.shell(command.replace('/new ', '/spare '));
  await act(`Remove ${name}`, confirmed, async () => !(await old()));
  await card(page, 'node2').locator('h2:focus').waitFor();
  assert.deepEqual((await disksOfNode2()).map((it) => it.path.split('/').at(-1)).sort(), ['new', 'spare']);
});

test('a stuck drain shows its progress and reason, and the drained node is removed', async () => {
  const confirmed = { 'Type node3 to confirm': 'node3' };
  const is = (/** @type {string} */ state) => async () => (await node3())?.scheduling_state === state;
  await act('Change the tags of node3', { Tags: 'old' }, async () => (await node3())?.tags?.join() === 'old');
  await act('Cordon node3', {}, is('cordoned'));
  await act('Uncordon node3', {}, is('schedulable'));
  await act('Drain node3', confirmed, is('draining'));
  await refused('Remove node3', confirmed, /replica/);

  // The console shows what `holdfast status` reports.
  const stuck = await until(async () =>
    /** @type {Api.Status} */ (await cluster.api('v1/status')).conditions?.find((it) => it.cause === 'drain-stuck'));
  const reason = stuck.evidence.find((it) => it.label === 'reason')?.value.replaceAll('`', '') ?? assert.fail();
  await card(page, 'node3').getByRole('note').filter({ hasText: reason }).getByText('0 of 1').first().waitFor();
  await go(page, '#/');
  await card(page, 'Data safety').getByText('The cluster needs attention').waitFor();
  await card(page, 'Conditions').getByText(stuck.summary).waitFor();

  await go(page, '#/volumes/db');
  await act('Change the replicas of db', { Replicas: '2' }, async () => (await db()).replicas_wanted === 2);
  await go(page, '#/nodes');
  await card(page, 'node3').getByText('Drained', { exact: true }).waitFor();
  await act('Remove node3', confirmed, async () => !(await node3()));
  await button(page, 'Remove node3').waitFor({ state: 'detached' });
  await page.locator('h1:focus').waitFor();
});
