/**
 * Workloads on whole trees: cp -a, tar x, git clone and rm -rf, each timed from start to finish.
 * Each file counts as one operation.
 *
 * The tree is created once, outside the measurement. Like a source tree, it has files of 0.5 to 64
 * KiB in nested directories.
 */
import { execFile, execFileSync } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { promisify } from 'node:util';
import type { Phase } from './results.js';

const DIRS = 40;
export const FILES = 1000;
const SIZES = [500, 2000, 3000, 6000, 9000, 14_000, 30_000, 65_536];

const run = promisify(execFile);

export class Tree {
  private readonly tree: string;
  readonly archive: string;
  readonly repository: string;
  private readonly hasGit: boolean;

  constructor(scratch: string) {
    this.tree = join(scratch, 'tree');
    this.archive = join(scratch, 'tree.tar');
    this.repository = join(scratch, 'tree.git');
    for (let i = 0; i < FILES; i++) {
      const dir = join(this.tree, `dir-${i % DIRS}`, `part-${i % 3}`);
      fs.mkdirSync(dir, { recursive: true });
      const line = `file ${i} of the tree that is copied\n`;
      fs.writeFileSync(join(dir, `file-${i}.txt`),
        line.repeat(Math.ceil((SIZES[i % SIZES.length] ?? 0) / line.length)));
    }
    execFileSync('tar', ['-C', this.tree, '-cf', this.archive, '.']);
    this.hasGit = this.makeRepository();
  }

  private makeRepository(): boolean {
    const git = (...args: string[]): void => {
      execFileSync('git', ['-C', this.tree, ...args], { stdio: 'pipe' });
    };
    try {
      git('init', '-q');
      git('add', '.');
      git('-c', 'user.name=bench', '-c', 'user.email=bench@localhost', 'commit', '-qm', 'tree');
      fs.renameSync(join(this.tree, '.git'), this.repository);
      return true;
    } catch {
      return false;
    }
  }

  /** Runs one round in `dir` and removes everything it created. */
  async round(dir: string): Promise<Phase[]> {
    const place = join(dir, 'tree');
    const phases: Phase[] = [];
    const step = async (phase: string, program: string, ...args: string[]): Promise<void> => {
      const startNs = process.hrtime.bigint();
      await run(program, args);
      const sec = Number(process.hrtime.bigint() - startNs) / 1e9;
      const us = sec * 1e6 / FILES;
      phases.push({ phase, ops: FILES, sec, p50us: us, p99us: us });
    };
    await step('cp -a', 'cp', '-a', this.tree, place);
    await step('rm -rf', 'rm', '-rf', place);
    fs.mkdirSync(place);
    await step('tar x', 'tar', '-C', place, '-xf', this.archive);
    fs.rmSync(place, { recursive: true });
    if (this.hasGit) {
      await step('git clone', 'git', 'clone', '-q', '--no-hardlinks', this.repository, place);
      fs.rmSync(place, { recursive: true });
    }
    return phases;
  }
}
