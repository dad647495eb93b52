/**
 * Programs that start from precompiled code (scripts/precompile.js): this Node accepts the code,
 * and the programs behave the same without it.
 */
import { execFileSync, spawnSync } from 'node:child_process';
import { copyFileSync, cpSync, mkdirSync, readdirSync } from 'node:fs';
import { dirname, join } from 'node:path';
import t from 'tap';
import { programPath, repoDir, tempDir } from '../lib/shared.js';

const lib = dirname(programPath('scoutfs'));

t.test('the compiled code of this build is accepted', async (tt) => {
  const programs = readdirSync(lib).flatMap((name) => /^(.*-\w+)\.cjs$/.exec(name)?.[1] ?? []);
  tt.ok(programs.some((name) => /^scoutfs-\w+$/.test(name)));
  const script = `
    const vm = require('node:vm');
    vm.Script = class extends vm.Script {
      constructor(source, options) {
        super(source, options);
        console.log(options.cachedData.length > 0, this.cachedDataRejected);
        process.exit();
      }
    };
    require('${join(lib, 'start.cjs')}')(process.argv[1]);`;
  for (const program of programs) {
    tt.equal(execFileSync(process.execPath, ['-e', script, program], { encoding: 'utf8' }),
      'true false\n', program);
  }
});

t.test('without the code cache the source is compiled', async (tt) => {
  const { dir, remove } = tempDir('scoutfs-precompiled');
  tt.teardown(remove);
  const copy = join(dir, 'dist', 'program', 'lib');
  mkdirSync(copy, { recursive: true });
  copyFileSync(join(repoDir, 'package.json'), join(dir, 'package.json'));
  cpSync(lib, copy, { recursive: true, filter: (path) => !path.endsWith('.code') });
  for (const words of [['--version'], ['mount', '--nothing'], ['help', 'mkfs']]) {
    const [here, there] = [lib, copy].map((folder) => {
      const { status, stdout, stderr } = spawnSync(process.execPath,
        [join(folder, 'scoutfs.js'), ...words], { encoding: 'utf8' });
      return { status, stdout, stderr };
    });
    tt.strictSame(there, here, words.join(' '));
    tt.strictNotSame(`${here?.stdout}${here?.stderr}`, '', 'it says something');
  }
});
