/**
 * Runs `scoutfs archive mount` and the programs that use it. Nothing here blocks the test's
 * process, which may be serving the view's S3 target.
 */
import { spawn } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Test } from 'tap';
import { mountOn } from '../../host/env/os/mount_table.js';
import { Background } from '../lib/background.js';
import type { Result, Rig } from '../lib/mounted.js';
import { until } from '../lib/until.js';
import { MOCK_KEY_ID, MOCK_SECRET, MockS3 } from './mock_s3.js';

export const USER = { uid: 2001, gid: 2001 };

interface Spawning {
  cwd?: string;
  env?: NodeJS.ProcessEnv;
  uid?: number;
  gid?: number;
}

export function start(script: string, options: Spawning = {}): Background {
  return new Background(spawn('bash', ['-ec', script], { cwd: '/', ...options }));
}

async function resultOf(program: Background): Promise<Result> {
  const status = await program.ended ?? -1;
  return { status, out: program.out, err: program.err };
}

export const run = (script: string, options?: Spawning): Promise<Result> =>
  resultOf(start(script, options));

/** @returns its output @throws unless it succeeds */
export async function must(script: string, options?: Spawning): Promise<string> {
  const { status, out, err } = await run(script, options);
  if (status !== 0) throw new Error(`${script}: status ${status}: ${err}${out}`);
  return out;
}

function startArchive(rig: Rig, words: string[], cwd = '/'): Background {
  return new Background(
    spawn(process.execPath, [rig.program, 'archive', ...words], { cwd, env: rig.env }));
}

export const archive = (rig: Rig, ...words: string[]): Promise<Result> =>
  resultOf(startArchive(rig, words));

/** A name for the present state, which no later part shares. */
export async function timeName(): Promise<string> {
  await sleep(2);
  const name = `@${(Date.now() / 1000).toFixed(3)}`;
  await sleep(2);
  return name;
}

/** Its end is also that of the test. @returns the command, once the view is ready */
export async function mountView(t: Test, rig: Rig, dir: string, words: string[], cwd?: string):
Promise<Background> {
  if (mountOn(dir) === null) fs.mkdirSync(dir, { recursive: true });
  const view = startArchive(rig, ['mount', ...words, dir], cwd);
  t.teardown(async () => {
    view.child.kill('SIGTERM');
    await view.ended;
  });

  await until(() => {
    if (view.child.exitCode !== null) throw new Error(`the view has exited: ${view.err}`);
    return view.out.endsWith('\n');
  }, 'the view is ready');
  return view;
}

/** @returns an empty bucket, and its value in a policy */
export async function startBucket(t: Test, rig: Rig): Promise<{ s3: MockS3; target: string }> {
  const s3 = await new MockS3().start();
  t.teardown(() => { s3.stop(); });
  s3.pageSize = 1000;

  const keys = join(rig.dir, 'keys');
  fs.writeFileSync(keys,
    `aws_access_key_id = ${MOCK_KEY_ID}\naws_secret_access_key = ${MOCK_SECRET}\n`, { mode: 0o600 });
  return { s3, target: `{s3: "http://127.0.0.1:${s3.port}/bucket", keys: ${keys}}` };
}
