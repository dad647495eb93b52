/**
 * Programs that start from precompiled code (scripts/precompile.js): this Node accepts the code,
 * and the programs behave the same without it.
 */
import { execFileSync, spawnSync } from 'node:child_process';
import { copyFileSync, cpSync, mkdirSync, readdirSync, statSync } from 'node:fs';
import { dirname, join } from 'node:path';
import t from 'tap';
import { FREQUENT_COMMANDS } from '../../host/cli/commands/frequent.js';
import { programPath, repoDir, tempDir } from '../lib/shared.js';

const HEAP_FLAG = '--max-old-space-size=300';
/** The archive manager or `repair` would exceed this. */
const FREQUENT_BYTES_MAX = 1_300_000;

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
  tt.equal(execFileSync(process.execPath, [HEAP_FLAG, '-e', script, programs[0] ?? ''],
    { encoding: 'utf8' }), 'true false\n', 'with a heap limit');
});

t.test('a heap limit stays in effect', async (tt) => {
  const report = `data:text/javascript,import { getHeapStatistics } from 'node:v8';
    process.on('exit', () => console.error(getHeapStatistics().heap_size_limit));`;
  const limitOf = (...words: string[]): number => parseInt(spawnSync(process.execPath,
    [HEAP_FLAG, '--import', report, ...words], { encoding: 'utf8' }).stderr, 10);
  tt.equal(limitOf(programPath('scoutfs'), 'df', '--help'), limitOf('-e', '0'));
});

t.test('the frequent commands have a small bundle', async (tt) => {
  for (const [name, load] of FREQUENT_COMMANDS) tt.equal((await load()).name, name);

  const bundle = readdirSync(lib).find((name) => /^scoutfs_frequent-\w+\.cjs$/.test(name));
  const { size } = statSync(join(lib, String(bundle)));
  tt.ok(size < FREQUENT_BYTES_MAX, `${size} bytes`);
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
