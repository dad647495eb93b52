/**
 * A real mount with an archive, and the faults that the safety tests inject. Everything goes
 * through the command line and the files that an administrator can see.
 */
import { execFileSync, spawnSync } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Test } from 'tap';
import { sh } from '../lib/mounted.js';
import { ArchiveRig } from './catalogue/rig.js';

/** tap's default is too short for a busy host. */
export const TIMEOUT_MS = 900_000;
/** For `passKeep`. */
export const SHORT_KEEP = 'after: 0s\nkeep: 1s';
/** A container is marked, the mark is written to the catalogue, and `keep` then passes. */
const KEEP_ROUNDS = 4;
const KEEP_ROUND_MS = 1100;
/** Enough for two mounts. */
const META_BYTES = 12 * 1024 ** 3;

export interface Loss {
  kind: string;
  paths: string[];
}

/** False if the file is gone: a running agent renames the partial file of an upload. */
function fileIncludes(path: string, text: string): boolean {
  try {
    return fs.readFileSync(path).includes(text);
  } catch (e) {
    if ((e as NodeJS.ErrnoException).code !== 'ENOENT') throw e;
    return false;
  }
}

export class SafetyRig extends ArchiveRig {
  /** A mounted volume without an archive. */
  static async mounted(t: Test, metaBytes = META_BYTES, dataBytes?: number): Promise<SafetyRig> {
    const rig = new SafetyRig('safety');
    t.teardown(() => { rig.end(); });
    await rig.mkfs(metaBytes, dataBytes);
    rig.mount();
    return rig;
  }

  static async start(t: Test, targets: string[], rest?: string): Promise<SafetyRig> {
    const rig = await SafetyRig.mounted(t);
    rig.mustArchive('init', rig.policyOf(targets, rest));
    return rig;
  }

  /** Writes a policy with directory targets. @returns its path */
  policyOf(targets: string[], rest = 'after: 0s'): string {
    const specs = targets.map((name) => `${name}: ${this.folder(name)}`);
    fs.writeFileSync(this.policy, `targets: {${specs.join(', ')}}\n${rest}\n`);
    return this.policy;
  }

  /** A path in the volume. */
  file(name: string): string {
    return join(this.mnt, name);
  }

  /** A path beside the mount point, such as a target's directory. */
  path(...names: string[]): string {
    return join(this.dir, ...names);
  }

  sh(script: string): string {
    return sh(`set -e; ${script}`, this.mnt);
  }

  isOffline(name: string): boolean {
    return this.must('stat', '-s', 'offline_blocks', this.file(name)).trim() !== '0';
  }

  /** The contents, staged first, so that a failure is an error and not a blocked reader. */
  read(name: string): string {
    this.mustArchive('stage', this.file(name));
    return fs.readFileSync(this.file(name), 'utf8');
  }

  /** What `status` reports. It exits with 1 for some problems. */
  problems(...options: string[]): string[] {
    const { status, err, json } = this.archive('status', ...options);
    const problems = json['problems'] as string[] | undefined;
    if (problems === undefined || (status !== 0 && problems.length === 0)) {
      throw new Error(`archive status: ${status}: ${err}`);
    }
    return problems;
  }

  /** The paths of a target's containers that contain the text. */
  containersWith(target: string, text: string): string[] {
    const dir = this.path(target, 'c');
    return (fs.existsSync(dir) ? fs.readdirSync(dir) : []).map((name) => join(dir, name))
      .filter((path) => fileIncludes(path, text));
  }

  /** Runs `work` while a target's directory is gone, as when its storage is not mounted. */
  without<T>(target: string, work: () => T): T {
    fs.renameSync(this.path(target), this.path('away'));
    try {
      return work();
    } finally {
      fs.renameSync(this.path('away'), this.path(target));
    }
  }

  /** Lets the agent delete whatever it considers unneeded under `SHORT_KEEP`. */
  async passKeep(): Promise<void> {
    for (let round = 0; round < KEEP_ROUNDS; round++) {
      if (round > 0) await sleep(KEEP_ROUND_MS);
      this.archive('run', '--once');
    }
  }

  /** One run of the agent whose wall clock is a year ahead. It needs faketime(1). */
  runAYearAhead(): void {
    const { status, stderr } = spawnSync('faketime', ['-m', '-f', '+365d', process.execPath,
      this.program, 'archive', 'run', '--once', '-p', this.mnt],
    { env: { ...this.env, DONT_FAKE_MONOTONIC: '1' }, encoding: 'utf8' });
    if (status !== 0 && status !== 1) throw new Error(`faketime: status ${status}: ${stderr}`);
  }

  /**
   * Copies and releases a file. Its record and references get metadata sectors without its other
   * items, so that they alone can be lost.
   * @returns a text that only the reference's sector contains
   */
  releaseWithIsolatedRecord(name: string): string {
    const pad = (prefix: string): void => {
      execFileSync('sh', ['-ec', `sync "$1"
        for i in 1 2; do setfattr -n user.${prefix}$i -v ${'n'.repeat(700)} "$0"; done
        sync "$1"`, this.file(name), this.mnt]);
    };
    pad('before');
    this.mustArchive('copy', this.file(name));
    pad('after');
    this.mustArchive('release', this.file(name));
    const { segments } = this.mustArchive('ls', this.file(name));
    const [segment] = segments as { container: string }[];
    return `scoutfs.hide.srch.totl.arc.6386275.${segment?.container ?? ''}`;
  }

  /** Repairs the unmounted volume. */
  repair(...options: string[]): Loss[] {
    const { status, out, err } = this.scoutfs('repair', '--json', ...options, this.meta, this.data);
    if (status !== 1 && status !== 3) throw new Error(`repair: status ${status}: ${err}${out}`);
    return (JSON.parse(out) as { losses: Loss[] }).losses;
  }
}

/** The output of `seq 1 count`. */
export function numbers(count: number): string {
  return Array.from({ length: count }, (_, i) => `${i + 1}\n`).join('');
}
