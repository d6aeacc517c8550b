// The checks that need no browser: types, vendored files, sizes and shell quoting.

import assert from 'node:assert/strict';
import { mkdirSync, writeFileSync } from 'node:fs';
import { after, before, test } from 'node:test';
import { command } from '../web/lib/command.js';
import { bytes, remoteUsers, sentence, sizeArgument } from '../web/lib/format.js';
import { declarations } from './api-types.js';
import { Cluster, run } from './cluster.js';

const cwd = new URL('..', import.meta.url);
/** @type {Cluster} */
let cluster;
before(async () => (cluster = await Cluster.start(['a'])));
after(() => cluster.stop());

test("the annotations agree with the binary's API", async () => {
  mkdirSync(new URL('generated', cwd), { recursive: true });
  writeFileSync(new URL('generated/api.d.ts', cwd), declarations(await cluster.api('openapi.json')));
  await run('node_modules/.bin/tsc', [], { cwd }).catch((error) => assert.fail(error.stdout || error));
});

test('the vendored files are those of the locked packages', async () => {
  await assert.doesNotReject(run(process.execPath, ['vendor.js', '--check'], { cwd }));
});

test('a shell and the binary take every word of a command literally', async () => {
  const words = ['a b', "it's", '"$HOME" `id` $(id) \\', '*', '~', '=x', 'a\nb', 'ä;#&|<>!', '{a,b}', ''];
  const printed = await cluster.shell(`printf '[%s]' ${command('x', words)}`);
  assert.equal(printed, ['holdfast', 'x', ...words].map((word) => `[${word}]`).join(''));
  // A node's name may begin with a dash. Exit code 1 is the node's refusal, and 2 a usage error.
  await cluster.shell(command('volume create', ['db'], { size: '4KiB', tags: '', encrypted: false }));
  for (const line of [command('node cordon', ['-x']), command('volume attach', ['db'], { node: '-x' })]) {
    await assert.rejects(cluster.shell(line), { code: 1, stderr: /no node.*-x/ });
  }
});

test('a restricted node is named instead of its engine', () => {
  const attached = { node: 'a', users: { app: 1 } };
  assert.equal(remoteUsers(attached), 'app');
  assert.equal(remoteUsers(attached, ['app']), null);
  assert.equal(remoteUsers({ ...attached, node: 'app' }), null);
});

test('sizes are whole blocks, and need a unit', async () => {
  /** @param {string} size */
  const parse = async (size) => (await fetch(`${cluster.url(0)}v1/values?${new URLSearchParams({ size })}`)).json();
  const good = await Promise.all(['10GiB', ' 1.5 tib', '1MB', '1Gi', '512mi', '1M'].map(parse));
  assert.deepEqual(good.map((it) => it.size_bytes), [10 * 2 ** 30, 1.5 * 2 ** 40, 245 * 4096, 2 ** 30, 2 ** 29, 245 * 4096]);
  for (const bad of ['', '10', '0GiB', '-1GiB', '1e3GiB', '1GiB; id', `${'9'.repeat(30)}TiB`]) {
    assert.match((await parse(bad)).message, /such as 10GiB/, bad);
  }
  assert.deepEqual([2 ** 30, 1.5 * 2 ** 30, 245 * 4096].map(sizeArgument), ['1GiB', '1536MiB', '980KiB']);
  assert.deepEqual([0, 1023, 1536, null].map(bytes), ['0 B', '1,023 B', '1.5 KiB', '–']);
  assert.deepEqual(['it failed', 'node1 is down.'].map(sentence), ['It failed.', 'node1 is down.']);
});
