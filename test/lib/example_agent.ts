/**
 * Runs the agent of examples/archive.ts as a child process.
 */
import { execFile, spawn } from 'node:child_process';
import type { ChildProcess } from 'node:child_process';
import { once } from 'node:events';
import { mkdirSync, readFileSync, renameSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { promisify } from 'node:util';
import { transformSync } from 'esbuild';
import { openFile } from '../../host/index.js';
import { repoDir } from './shared.js';

const ENV = { ...process.env, STILL_MS: '500' };

/** Compiles the example into the package, whose library it imports by name. */
function compile(): string {
  const source = readFileSync(join(repoDir, 'examples', 'archive.ts'), 'utf8');
  const { code } = transformSync(source, { loader: 'ts', target: 'node26', format: 'esm' });
  const path = join(repoDir, 'dist', 'examples', 'archive.js');
  mkdirSync(dirname(path), { recursive: true });
  // Another test may be running it.
  writeFileSync(`${path}.${process.pid}`, code);
  renameSync(`${path}.${process.pid}`, path);
  return path;
}

export class ExampleAgent {
  /** Standard error of all its runs. */
  errors = '';
  private readonly args: string[];
  private child: ChildProcess | null = null;

  constructor(mount: string, archive: string) {
    mkdirSync(archive, { recursive: true });
    this.args = [compile(), mount, archive];
  }

  start(): void {
    const child = spawn(process.execPath, this.args,
      { stdio: ['ignore', 'ignore', 'pipe'], env: ENV });
    child.stderr.on('data', (b: Buffer) => { this.errors += b.toString(); });
    this.child = child;
  }

  get isRunning(): boolean {
    return this.child?.exitCode === null && this.child.signalCode === null;
  }

  async kill(): Promise<void> {
    if (this.child === null || !this.isRunning) return;
    this.child.kill('SIGKILL');
    await once(this.child, 'close');
  }

  /** Restores a deleted file. @throws with the example's message */
  async restore(path: string): Promise<void> {
    await promisify(execFile)(process.execPath, [...this.args, path], { env: ENV });
  }
}

/** Whether a file has no block online. */
export async function isReleased(path: string | Buffer): Promise<boolean> {
  await using file = await openFile(path, 'scan');
  return (await file.stat()).onlineBlocks === 0n;
}
