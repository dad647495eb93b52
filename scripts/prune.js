/**
 * Removes compiled files whose source is gone, which tsc leaves behind. Otherwise a moved test would
 * run twice, and a module that is loaded by its old path would fail only in a fresh clone.
 */
import { existsSync, readdirSync, rmSync } from 'node:fs';
import { join, resolve } from 'node:path';

const OUTPUT = /\.(js|js\.map|d\.ts)$/;

process.chdir(resolve(import.meta.dirname, '..'));
for (const dir of ['host', 'test', 'bench'].filter((each) => existsSync(join('dist', each)))) {
  for (const file of readdirSync(join('dist', dir), { recursive: true })) {
    // The test runner keeps its bundle of node-tap there.
    if (file.startsWith('node_modules/') || !OUTPUT.test(file)) continue;
    if (!existsSync(join(dir, file.replace(OUTPUT, '.ts')))) rmSync(join('dist', dir, file));
  }
}
