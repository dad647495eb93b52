/**
 * Steps and assertions that the tests of the tape store share.
 */
import { randomBytes } from 'node:crypto';
import { join } from 'node:path';
import type { Test } from 'tap';
import t from 'tap';
import { tempDir } from '../../lib/shared.js';
import type { Outcome, RigOptions } from './rig.js';
import { TapeRig } from './rig.js';

/** Of `status --json`. */
export interface TapeStatus {
  cartridges: { name: string; state: string; problem: string | null; location: string | null;
    used_bytes: number; live_bytes: number }[];
  waiting: { cartridge: string }[];
}

export const KIB = 1024;
export const MARKER = 'scoutfs-archive.json';
export const root = tempDir('scoutfs-tape');
t.teardown(root.remove);
let rigs = 0;
export const newDir = (): string => join(root.dir, String(rigs++));
export const labelled = (options: RigOptions = {}): Promise<TapeRig> =>
  TapeRig.labelled(newDir(), options);

export async function ok(rig: TapeRig, args: string[], input?: Buffer): Promise<Buffer> {
  const { status, stdout, stderr } = await rig.run(args, input);
  if (status !== 0) throw new Error(`${args.join(' ')}: status ${status}: ${stderr}`);
  return stdout;
}

export async function put(rig: TapeRig, key: string, size = 300 * KIB): Promise<Buffer> {
  const data = randomBytes(size);
  await ok(rig, ['put', key], data);
  return data;
}

export const keys = async (rig: TapeRig, prefix = ''): Promise<string[]> =>
  (await ok(rig, ['list', prefix])).toString().split('\n').slice(0, -1)
    .map((line) => line.split(' ')[0] ?? '').sort();
export const statusOf = async (rig: TapeRig): Promise<TapeStatus> =>
  JSON.parse((await ok(rig, ['status', '--json'])).toString()) as TapeStatus;

export async function place(rig: TapeRig, key: string): Promise<[string, number]> {
  const [name = '', file] = (await ok(rig, ['locate', key])).toString().split(' ');
  return [name, Number(file)];
}

export async function reads(t: Test, rig: TapeRig, key: string, data: Buffer): Promise<void> {
  t.ok((await ok(rig, ['get', key])).equals(data), `${key} reads back`);
}

export function fails(t: Test, outcome: Outcome, status: number, message: RegExp): void {
  t.equal(outcome.status, status, `status ${status}: ${outcome.stderr.trim()}`);
  t.match(outcome.stderr, message);
  t.match(outcome.stderr, /^[^\n]+\n$/, 'one line');
}

export async function rescan(rig: TapeRig): Promise<void> {
  rig.deleteIndex();
  await ok(rig, ['scan']);
}
