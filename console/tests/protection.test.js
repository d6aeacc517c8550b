// Targets, schedules, drills, locks, actions on several volumes, and folded conditions. The tests build
// on each other.

import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { after, afterEach, before, test } from 'node:test';
import { actor, button, card, go, launch, open, submit } from './browser.js';
import { Cluster, until } from './cluster.js';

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
  for (const name of ['db-1', 'db-2', 'db-3', 'tmp-1', 'tmp-2']) await cluster.api('v1/volumes', { name, size_bytes: 1 << 20 });
  ({ page, problems } = await open(browser, `${cluster.url(0)}#/protection`));
});
afterEach(() => assert.deepEqual(problems.splice(0), []));
after(async () => {
  await browser.close();
  cluster.stop();
});

const act = actor(() => ({ page, cluster }));
const dialog = () => page.getByRole('dialog');
const KEY = randomBytes(32).toString('hex');
/** @returns {Promise<Api.BackupTargetStatus[]>} */
const targets = () => cluster.api('v1/backup-targets');
/** The names of the volumes that match. @param {(volume: Api.VolumeStatus) => unknown} matches */
const names = async (matches) => /** @type {Api.VolumeStatus[]} */ (await cluster.api('v1/volumes'))
  .filter((it) => it.phase === 'active' && matches(it)).map((it) => it.name).sort().join();

test('a target is added and edited, and its secrets appear nowhere', async () => {
  await cluster.shell(`mkdir vault; umask 077; echo ${KEY} >vault.key`);
  const bucket = { URL: 's3://b', Endpoint: cluster.url(0), 'Access key id': 'id', 'Secret access key': 'hush' };
  const shown = await submit(page, 'Add target', { Name: 'vault', 'Encryption key': KEY, ...bucket });
  assert.match(shown, /--key-file vault.key .* --access-key-id id --secret-access-key-file vault.secret/);
  await dialog().getByRole('alert').waitFor();
  assert.doesNotMatch(await page.content(), new RegExp(`hush|${KEY}`));
  // A directory takes no credentials, so those of the hidden fields must not be sent.
  await dialog().getByLabel('URL', { exact: true }).fill(`file://${cluster.dir}/vault`);
  await button(dialog(), 'Test and save').click();
  await card(page, 'Backups in vault').waitFor();
  const fields = { 'Encryption key': KEY, 'Upload limit per node and second': '1Gi', 'Grace period': '2h' };
  await act('Edit the target vault', fields, async () => (await targets()).some((it) => it.rate_bytes === 2 ** 30 && it.grace_s === 7200));

  const { page: remote } = await open(browser, `${cluster.url(0)}#/protection`);
  await remote.addInitScript(() => Object.defineProperty(window, 'isSecureContext', { value: false }));
  await remote.reload();
  await button(remote, 'Add target').click();
  await remote.getByText('This connection is not encrypted').waitFor();
  assert.equal(await remote.locator('dialog input').count(), 0);
  await remote.close();
});

test('several volumes are snapshotted, backed up, locked, detached and deleted', async () => {
  await cluster.shell('holdfast volume attach tmp-1');
  await go(page, '#/volumes');
  for (const name of ['db-1', 'db-2']) await page.getByLabel(`Select ${name}`).check();
  const isTaken = async () => (await names((it) => it.snapshots)) === 'db-1,db-2';
  await act('Snapshot', { Name: 'both' }, isTaken, 'holdfast snapshot delete --group both');
  await act('Back up', { Name: 'first' }, () => until(async () => (await names((it) => it.backups?.last_ms?.vault)) === 'db-1,db-2'));
  await act('Lock', {}, async () => (await names((it) => it.deletion_protection)) === 'db-1,db-2');
  await button(page, 'Unlock').waitFor();
  await page.getByLabel('Select all on this page').check();
  await button(page, 'Delete').click();
  await dialog().getByText('db-1: The volume is locked').waitFor();
  await page.keyboard.press('Escape');

  await page.getByRole('searchbox').fill('tmp');
  await page.getByText('2 selected').waitFor();
  await act('Detach', { 'Type tmp-1 to confirm': 'tmp-1' }, async () => (await names((it) => it.attached)) === '');
  await button(page, 'Detach').waitFor({ state: 'detached' });
  await act('Delete', { 'Type 2 volumes to confirm': '2 volumes' }, async () => (await names(() => true)) === 'db-1,db-2,db-3');
});

test("a volume's page unlocks it and runs a drill", async () => {
  await go(page, '#/volumes/db-1');
  await card(page, 'Details').getByText('Locked').waitFor();
  await act('Unlock', {}, async () => (await names((it) => it.deletion_protection)) === 'db-2');
  await card(page, 'Restore drills').getByText('Never run').waitFor();
  await act('Run a drill of db-1 from vault', {}, () => until(async () => (await cluster.api('v1/drills'))[0].last_success));
  await card(page, 'Restore drills').getByText('Passed').waitFor();
});

test('schedules of each action are added, edited and removed', async () => {
  /** @param {string} action @returns {Promise<Api.ScheduleDetail | undefined>} */
  const first = async (action) => (await cluster.api(`v1/schedules/${action}`))[0];
  await act('Add schedule', { Name: 'often', Runs: '6 Hours' }, async () => (await first('snapshot'))?.interval_s === 21_600);
  await act('Add schedule', { Action: 'drill', Name: 'test', Runs: '0 4 1 6 *' }, async () => (await first('drill'))?.volume === 'db-1');
  await go(page, '#/protection');
  await card(page, 'Backup targets').waitFor();
  const fields = { Action: 'backup', 'Volume or labels': 'tier=gold', Name: 'nightly', Runs: '30 2 * * MON-FRI', 'Time zone': 'Europe/Berlin' };
  await submit(page, 'Add schedule', { ...fields, 'Volume or labels': 'tier=gold,prod' });
  await page.getByRole('dialog').getByText('"prod" is not KEY=VALUE').waitFor();
  await button(page.getByRole('dialog'), 'Cancel').click();
  await act('Add schedule', fields, async () => (await first('backup'))?.selector?.tier === 'gold');
  await page.getByText('nightly selects no volume').waitFor();
  await button(page, 'Dismiss').click();
  const isEdited = async () => {
    const { cron, time_zone, keep, keep_weekly } = (await first('backup')) ?? {};
    return [cron, time_zone, keep, keep_weekly].join() === '30 2 * * MON-FRI,Europe/Berlin,7,4';
  };
  await act('Edit the backup schedule nightly of tier=gold', { 'Keep weekly': '4' }, isEdited);
  await card(page, 'Schedules').getByText('7 newest, 4 weekly').waitFor();
  for (const [action, name, scope] of [['snapshot', 'often', 'db-1'], ['drill', 'test', 'db-1'], ['backup', 'nightly', 'tier=gold']]) {
    await act(`Remove the ${action} schedule ${name} of ${scope}`, { [`Type ${name} to confirm`]: name }, async () => !(await first(action)));
  }
  await act('Remove the target vault', { 'Type vault to confirm': 'vault' }, async () => (await targets()).length === 0);
});

test('a node that is down is one card, with its volumes folded under it', async () => {
  await cluster.shell('holdfast volume attach db-3 --node node3');
  cluster.kill(2);
  await go(page, '#/');
  const conditions = card(page, 'Conditions');
  const summary = conditions.getByText(/Consequences: .*not serving \(1\).*degraded volumes \(2\)/);
  await until(async () => (await summary.count()) === 1 && (await conditions.locator('.notice').count()) === 1);
  assert.match(await conditions.locator('strong').innerText(), /^Node node3 is down/);
  await summary.click();
  await conditions.getByRole('link', { name: /Volume db-2 lacks a replica/ }).click();
  await page.getByRole('heading', { level: 1, name: 'db-2' }).waitFor();
  assert.match(await cluster.shell('holdfast status'), /\nNode node3 is down.*(\n {2}.*)*\n {2}degraded volumes: db-1, db-2\n/);
});
