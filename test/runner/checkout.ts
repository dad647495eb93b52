/**
 * A scratch checkout with the real test scripts, small test files, and a build that does nothing.
 */
import { execFileSync, spawnSync } from 'node:child_process';
import * as fs from 'node:fs';
import { dirname, join } from 'node:path';
import type { Test } from 'tap';
import { repoDir, tempDir } from '../lib/shared.js';

interface Outcome {
  status: number | null;
  /** The output without progress and diagnostics. */
  lines: string[];
}

export class Checkout {
  readonly dir: string;
  readonly env: NodeJS.ProcessEnv = { PATH: process.env['PATH'] };
  /** Everything that the last command printed. */
  output = '';

  /** @param tests the code of each test file, by its name */
  constructor(t: Test, tests: Record<string, string>) {
    const { dir, remove } = tempDir('scoutfs-runner');
    t.teardown(remove);
    this.dir = dir;

    fs.cpSync(join(repoDir, 'scripts'), join(dir, 'scripts'), { recursive: true });
    fs.symlinkSync(join(repoDir, 'node_modules'), join(dir, 'node_modules'));
    this.write('.gitignore', fs.readFileSync(join(repoDir, '.gitignore'), 'utf8'));
    this.write('package.json', '{ "type": "module" }');
    this.write('scripts/build.js', '');
    this.write('dist/test/lib/no_async_hooks.js',
      fs.readFileSync(new URL('../lib/no_async_hooks.js', import.meta.url), 'utf8'));
    for (const [name, code] of Object.entries(tests)) this.writeTest(name, code);
  }

  read(path: string): string {
    return fs.readFileSync(join(this.dir, path), 'utf8');
  }

  write(path: string, text: string): void {
    fs.mkdirSync(dirname(join(this.dir, path)), { recursive: true });
    fs.writeFileSync(join(this.dir, path), text);
  }

  /** Writes a source file and its compiled form. */
  writeModule(name: string, code: string): void {
    this.write(`${name}.ts`, code);
    this.write(`dist/${name}.js`, code);
  }

  writeTest(name: string, code: string): void {
    this.writeModule(`test/${name}.test`, `import t from 'tap';\nimport fs from 'fs';\n${code}\n`);
  }

  git(...args: string[]): string {
    return execFileSync('git', ['-c', 'user.name=t', '-c', 'user.email=t@example.com', ...args],
      { cwd: this.dir, env: this.env, encoding: 'utf8', stdio: 'pipe' }).trim();
  }

  /** Commits all files. @returns the commit */
  commit(): string {
    this.git('init', '--initial-branch=main');
    this.git('add', '--all');
    this.git('commit', '--allow-empty', '--message=test');
    return this.git('rev-parse', '--short=12', 'HEAD');
  }

  /** Runs a program of scripts/. */
  run(script: string, ...args: string[]): Outcome {
    const words = [`scripts/${script}.js`, ...args];
    const { status, stdout, stderr } = spawnSync(process.execPath, words,
      { cwd: this.dir, env: this.env, encoding: 'utf8' });
    this.output = stdout + stderr;
    return { status, lines: this.output.split('\n').filter((line) => /^\S/.test(line)) };
  }

  quick(...args: string[]): Outcome {
    return this.run('test', 'quick', ...args);
  }

  /** The files that the last command ran, each with its status unless it passed. */
  get finished(): string[] {
    return [...this.output.matchAll(/ s CPU {2}(.*)/g)].map(([, text = '']) => text).sort();
  }
}
