// Measures the console in a large cluster: console/test --scale [VOLUMES] [SECONDS TO CREATE THEM]
// It prints how long pages take to show their data, and the CPU time that an open page costs.

import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';
import { button, card, go, launch, open } from './browser.js';
import { Cluster, until } from './cluster.js';

const [wanted = 5000, limitS = Infinity] = process.argv.slice(2).map(Number);
const CPU_WINDOW_S = 30;
const cluster = await Cluster.start(['a', 'b', 'c'], ['--scrub-every', 'never']);
const deadline = Date.now() + limitS * 1000;
let created = 0;
await Promise.all(Array.from({ length: 32 }, async () => {
  while (created < wanted && Date.now() < deadline) {
    const volume = { name: `volume-${created++}`, size_bytes: 1 << 20 };
    await until(() => cluster.api('v1/volumes', volume));
  }
}));
await until(async () => (await cluster.api('v1/health')).volumes.healthy === created, 600_000);
console.log(`${created} volumes`);

/** Each node's CPU use in percent of a core, and the leader, which uses more than the others. */
async function cpu() {
  const read = () => cluster.nodes.map((_, index) => cluster.cpuSeconds(index));
  const before = read();
  await sleep(CPU_WINDOW_S * 1000);
  const used = read().map((seconds, index) => ((100 * (seconds - before[index])) / CPU_WINDOW_S).toFixed(1));
  const nodes = /** @type {Api.NodeStatus[]} */ (await cluster.api('v1/nodes'));
  return `${used.join(', ')} (leader: ${nodes.find((node) => node.role === 'leader')?.name})`;
}

/** @param {string} name @param {() => Promise<unknown>} step */
async function time(name, step) {
  const started = performance.now();
  await step();
  console.log(`${name}: ${Math.round(performance.now() - started)} ms`);
}

await sleep(10_000);
console.log(`CPU % of each node without a console: ${await cpu()}`);
const browser = await launch();
const { page, problems } = await open(browser, 'about:blank');
await time('overview, first load', async () => {
  await page.goto(cluster.url(0));
  await page.getByText('The cluster is healthy').waitFor();
});
console.log(`CPU % of each node with the overview open: ${await cpu()}`);
await time('volume list', () => go(page, '#/volumes').then(() => page.getByText(/^1–50 of/).waitFor()));
const first = () => page.locator('tbody .name').first().innerText();
const shown = await first();
await time('next page', () => button(page, 'Next page').click().then(() => until(async () => (await first()) !== shown)));
console.log(`CPU % of each node with the volume list open: ${await cpu()}`);
const last = page.getByRole('link', { name: `volume-${created - 1}`, exact: true });
await time('search', () => page.getByRole('searchbox').fill(`volume-${created - 1}`).then(() => last.waitFor()));
await time('one volume', () => last.click().then(() => card(page, 'Details').waitFor()));
await time('for comparison, GET /v1/volumes', () => cluster.api('v1/volumes'));
await browser.close();
assert.deepEqual(problems.filter((problem) => !problem.startsWith(`requested ${cluster.url(0)}`)), []);
process.exit(0);
