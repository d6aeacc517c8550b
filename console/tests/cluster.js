// Real clusters for the tests: one process per node, on free ports of a private loopback address.

import assert from 'node:assert/strict';
import { execFile, spawn } from 'node:child_process';
import { randomInt } from 'node:crypto';
import { once } from 'node:events';
import { mkdtempSync, openSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';

const BINARY = process.env.HOLDFAST_BIN ?? assert.fail('set HOLDFAST_BIN, or run console/test');
/** No other program binds this address, so a free port stays free while its node is down. */
export const ADDRESS = `127.${randomInt(1, 255)}.${randomInt(1, 255)}.${randomInt(1, 255)}`;
/** The longest wait for anything. It is generous, because CI runs on a loaded machine. */
export const TIMEOUT_MS = Number(process.env.CONSOLE_TIMEOUT_S ?? 60) * 1000;
export const run = promisify(execFile);
const SMALL = ['--wal-segment-mib', '4', '--wal-segments', '16', '--unapplied-mib', '16'];
/** A developer's own settings must not point the tests at another cluster. */
const ENV = Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith('HOLDFAST_')));

/**
 * Repeats `probe` until it returns something truthy.
 * @template T
 * @param {() => Promise<T> | T} probe
 * @returns {Promise<NonNullable<T>>}
 */
export async function until(probe, timeoutMs = TIMEOUT_MS) {
  for (const deadline = Date.now() + timeoutMs; ; await sleep(100)) {
    let cause;
    try {
      const result = await probe();
      if (result) return result;
    } catch (error) {
      cause = error;
    }
    if (Date.now() > deadline) throw new Error(`timed out waiting for ${probe}`, { cause });
  }
}

/** @param {number} count */
async function freePorts(count) {
  const servers = Array.from({ length: count }, () => createServer().listen(0, ADDRESS));
  await Promise.all(servers.map((server) => once(server, 'listening')));
  const ports = servers.map((server) => /** @type {import('node:net').AddressInfo} */ (server.address()).port);
  await Promise.all(servers.map((server) => once(server.close(), 'close')));
  return ports;
}

// A signal would otherwise skip the exit handlers, which stop the nodes.
for (const signal of ['SIGINT', 'SIGTERM']) process.on(signal, () => process.exit(1));

export class Cluster {
  dir = mkdtempSync(join(tmpdir(), 'holdfast-console-'));
  /** @type {{ name: string, port: number, args: string[], child?: import('node:child_process').ChildProcess }[]} */
  nodes = [];
  /** @type {import('node:child_process').ChildProcess[]} */
  #children = [];

  /** Starts one node in each of `zones`. @param {string[]} zones @param {string[]} [settings] */
  static async start(zones, settings = []) {
    const cluster = new Cluster();
    process.on('exit', () => cluster.stop());
    const ports = await freePorts(3 * zones.length);
    const at = (/** @type {number} */ index) => `${ADDRESS}:${ports[index]}`;
    const seeds = zones.map((_, index) => at(3 * index)).join();
    cluster.nodes = zones.map((zone, index) => {
      const name = `node${index + 1}`;
      const args = ['node', '--name', name, '--zone', zone, '--data-dir', name, '--seed', seeds];
      args.push('--listen', at(3 * index), '--nbd', at(3 * index + 1), '--api', at(3 * index + 2));
      return { name, port: ports[3 * index + 2], args: [...args, ...SMALL, ...settings] };
    });
    cluster.nodes.forEach((_, index) => cluster.startNode(index));
    await until(async () => {
      const { disks, feature_level: level, security } = /** @type {Api.Status} */ (await cluster.json('status'));
      const isSecuring = settings.includes('--secure') && !security?.secure;
      return disks.length === zones.length && level?.current === level?.newest && !isSecuring;
    });
    return cluster;
  }

  /** @param {string} program @param {string[]} args @param {string} log */
  #spawn(program, args, log) {
    const file = openSync(join(this.dir, log), 'a');
    const child = spawn(program, args, { cwd: this.dir, env: ENV, stdio: ['ignore', file, file] });
    this.#children.push(child);
    return child;
  }

  /** @param {number} index */
  startNode(index) {
    const node = this.nodes[index];
    node.child = this.#spawn(BINARY, node.args, `${node.name}.log`);
  }

  /** @param {number} index */
  kill(index) {
    this.nodes[index].child?.kill('SIGKILL');
  }

  /** The CPU time that a node has used so far. @param {number} index */
  cpuSeconds(index) {
    const stat = readFileSync(`/proc/${this.nodes[index].child?.pid}/stat`, 'utf8');
    const [user, system] = stat.split(') ')[1].split(' ').slice(11, 13);
    return (Number(user) + Number(system)) / 100;
  }

  /** @param {number} index */
  url(index, scheme = 'http') {
    return `${scheme}://${ADDRESS}:${this.nodes[index].port}/`;
  }

  /** Runs a line in a shell, in which `holdfast` talks to the first node. @param {string} line */
  async shell(line) {
    const env = { ...ENV, BINARY, HOLDFAST_DATA_DIR: 'node1' };
    const script = `holdfast() { "$BINARY" "$@"; }; ${line}`;
    return (await run('sh', ['-ec', script], { cwd: this.dir, env, maxBuffer: 1 << 26 })).stdout.trim();
  }

  /** @param {string} words @returns {Promise<any>} */
  async json(words) {
    return JSON.parse(await this.shell(`holdfast ${words} -o json`));
  }

  /** Calls the first node of a plain cluster. @param {string} path @param {object} [body] @returns {Promise<any>} */
  async api(path, body) {
    const response = await fetch(this.url(0) + path, { method: body ? 'POST' : 'GET', body: JSON.stringify(body) });
    if (!response.ok) throw new Error(`${path}: ${await response.text()}`);
    return response.json();
  }

  /** Adds a directory as a backup target. @param {string} name */
  async addTarget(name) {
    const key = Buffer.from(crypto.getRandomValues(new Uint8Array(32))).toString('hex');
    writeFileSync(join(this.dir, `${name}.key`), key, { mode: 0o600 });
    await this.shell(`mkdir ${name}`);
    await this.api('v1/backup-targets', { name, url: `file://${this.dir}/${name}`, key });
  }

  /** Runs fio on an attached volume until it ends or is killed. @param {string} volume @param {string} options */
  async fio(volume, options) {
    const { attached } = await this.json(`volume show ${volume}`);
    const args = ['--name=load', '--thread', '--ioengine=nbd', `--uri=${attached.uri}`, ...options.split(' ')];
    return this.#spawn('fio', args, 'fio.log');
  }

  stop() {
    for (const child of this.#children.splice(0)) child.kill('SIGKILL');
    rmSync(this.dir, { recursive: true, force: true, maxRetries: 10 });
  }
}
