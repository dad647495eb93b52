/**
 * A Garage S3 server for tests and benchmarks: one node on loopback, with one bucket and dummy
 * keys. The `garage` program is looked up on PATH.
 */
import { execFile, spawn, spawnSync } from 'node:child_process';
import { once } from 'node:events';
import { readFileSync, openSync, closeSync, writeFileSync } from 'node:fs';
import type { AddressInfo } from 'node:net';
import { createServer } from 'node:net';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';
import { tempDir } from './shared.js';

export const GARAGE_KEY_ID = `GK${'0123456789ab'.repeat(2)}`;
export const GARAGE_SECRET = 'd0d0'.repeat(16);
const REGION = 'garage';
const BUCKET = 'archive';
const START_MS_MAX = 120_000;

export interface Garage {
  /** `http://127.0.0.1:PORT` */
  endpoint: string;
  bucket: string;
  region: string;
  keysFile: string;
  /** Has all objects and their keys, uncompressed. */
  dir: string;
  /** A target for a policy file, as a YAML flow mapping. */
  target(prefix: string): string;
  /** Runs the `garage` administration command. @returns its output */
  admin(...args: string[]): Promise<string>;
  /** Kills the server and keeps its data. */
  kill(): Promise<void>;
  /** Starts it again on the same port. */
  restart(): Promise<void>;
  /** Kills the server and removes its data. */
  stop(): Promise<void>;
}

/** The `skip` option of a test. */
export function skipWithoutGarage(): false | string {
  if (spawnSync('garage', ['--version']).status === 0) return false;
  // .ci/run can install Garage only with micromamba.
  const installable = spawnSync('micromamba', ['--version']).error === undefined;
  return installable ? 'garage is not on PATH' : 'neither garage nor micromamba is on PATH';
}

export async function freePorts(count: number): Promise<number[]> {
  const servers = Array.from({ length: count }, () => createServer().listen(0, '127.0.0.1'));
  await Promise.all(servers.map((server) => once(server, 'listening')));
  const ports = servers.map((server) => (server.address() as AddressInfo).port);
  await Promise.all(servers.map((server) => once(server.close(), 'close')));
  return ports;
}

/** Virtual-host requests have the form BUCKET.s3.garage.localhost. */
function configText(dir: string, s3Port: number, rpcPort: number): string {
  return `metadata_dir = ${JSON.stringify(join(dir, 'meta'))}
data_dir = ${JSON.stringify(join(dir, 'data'))}
db_engine = "lmdb"
replication_factor = 1
compression_level = "none"
rpc_bind_addr = "127.0.0.1:${rpcPort}"
rpc_public_addr = "127.0.0.1:${rpcPort}"
rpc_secret = "${'5e'.repeat(32)}"

[s3_api]
s3_region = "${REGION}"
api_bind_addr = "127.0.0.1:${s3Port}"
root_domain = ".s3.garage.localhost"
`;
}

export async function startGarage(): Promise<Garage> {
  const { dir, remove } = tempDir('garage');
  const [config, log, keysFile] = [join(dir, 'garage.toml'), join(dir, 'log'), join(dir, 'keys')];
  const [s3Port = 0, rpcPort = 0] = await freePorts(2);
  const endpoint = `http://127.0.0.1:${s3Port}`;
  writeFileSync(config, configText(dir, s3Port, rpcPort), { mode: 0o600 });
  writeFileSync(keysFile,
    `aws_access_key_id = ${GARAGE_KEY_ID}\naws_secret_access_key = ${GARAGE_SECRET}\n`,
    { mode: 0o600 });
  const env = { PATH: process.env['PATH'], RUST_LOG: 'warn', GARAGE_CONFIG_FILE: config };
  const admin = async (...args: string[]): Promise<string> =>
    (await promisify(execFile)('garage', args, { env, timeout: START_MS_MAX })).stdout;
  let kill = (): Promise<void> => Promise.resolve();
  const restart = async (): Promise<void> => {
    await kill();
    const fd = openSync(log, 'a');
    // The server must not outlive a test that crashes or is killed.
    const server = spawn('setpriv', ['--pdeathsig', 'KILL', 'garage', 'server'],
      { env, stdio: ['ignore', fd, fd] });
    closeSync(fd);
    const exited = once(server, 'exit');
    kill = async () => {
      server.kill('SIGKILL');
      await exited;
    };
    const isUp = (): Promise<boolean> => fetch(endpoint, { method: 'HEAD' })
      .then(() => admin('status')).then(() => true, () => false);
    for (const deadline = Date.now() + START_MS_MAX; !await isUp();) {
      await sleep(50);
      if (server.exitCode !== null || Date.now() > deadline) {
        throw new Error(`garage did not start: ${readFileSync(log, 'utf8').slice(-2000)}`);
      }
    }
  };
  const stop = async (): Promise<void> => {
    await kill();
    remove();
  };
  try {
    await restart();
    const node = (await admin('node', 'id', '-q')).split('@')[0] ?? '';
    await admin('layout', 'assign', '-z', 'test', '-c', '100G', node.trim());
    await admin('layout', 'apply', '--version', '1');
    await admin('key', 'import', '--yes', '-n', 'test', GARAGE_KEY_ID, GARAGE_SECRET);
    await admin('bucket', 'create', BUCKET);
    await admin('bucket', 'allow', '--read', '--write', '--owner', BUCKET, '--key', GARAGE_KEY_ID);
  } catch (e) {
    await stop();
    throw e;
  }
  return {
    endpoint, bucket: BUCKET, region: REGION, keysFile, dir, admin, restart, stop,
    kill: () => kill(),
    target: (prefix) => `{s3: "${endpoint}/${BUCKET}/${prefix}", region: ${REGION}, keys: ${
      JSON.stringify(keysFile)}}`,
  };
}
