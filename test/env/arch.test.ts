/**
 * Constants that depend on the architecture and the page size. Other hosts are simulated
 * (other_host.ts): this checks what we send to and expect from their kernels, not those kernels.
 */
import { execFileSync, spawnSync } from 'node:child_process';
import { constants } from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { ARCHITECTURES, HOST_ARCH, PAGE_BYTES } from '../../host/env/arch.js';
import { restarting } from '../../host/env/ffi.js';
import { ERRNO } from '../../host/observe/errors.js';
import { programPath } from '../lib/shared.js';

function runOn(host: NodeJS.ProcessEnv, ...args: string[]) {
  return spawnSync(process.execPath,
    ['--import', join(import.meta.dirname, 'other_host.js'), ...args],
    { encoding: 'utf8', env: { ...process.env, ...host } });
}

function probe(arch: string, pageBytes: number): unknown {
  const { stdout, stderr } = runOn({ TEST_ARCH: arch, TEST_PAGE_BYTES: `${pageBytes}` },
    join(import.meta.dirname, 'arch_probe.js'));
  return stdout === '' ? stderr : JSON.parse(stdout);
}

t.test('the constants of this host match those of Node and the C library', async (t) => {
  for (const name of ['O_APPEND', 'O_DSYNC', 'O_DIRECT', 'O_NOFOLLOW'] as const) {
    t.equal(HOST_ARCH?.open[name], constants[name], name);
  }
  t.equal(PAGE_BYTES, Number(execFileSync('getconf', ['PAGESIZE'], { encoding: 'utf8' })));
});

t.test('every table is usable', async (t) => {
  for (const [name, arch] of Object.entries(ARCHITECTURES)) {
    const numbers = Object.values(arch.syscall);
    t.equal(new Set(numbers).size, numbers.length, `${name}: system call numbers are distinct`);
    t.ok(arch.addressLimit <= 2n ** 53n, `${name}: addresses are exact as numbers`);
  }
});

t.test('requests are at most 1 MiB, and ranges cover whole pages of the host', async (t) => {
  t.strictSame(probe('x64', 4096), {
    maxPages: 256, touched: { start: 69_632, end: 73_728 }, whole: { start: 4096, end: 143_360 },
    rest: 1, lastPageBytes: 4096, oDirect: 0o40000, acceptsHighAddress: false,
  });
  t.strictSame(probe('arm64', 16_384), {
    maxPages: 64, touched: { start: 65_536, end: 81_920 }, whole: { start: 16_384, end: 131_072 },
    rest: 4097, lastPageBytes: 16_384, oDirect: 0o200000, acceptsHighAddress: true,
  });
  t.strictSame(probe('arm64', 65_536), {
    maxPages: 16, touched: { start: 65_536, end: 131_072 }, whole: { start: 65_536, end: 131_072 },
    rest: 20_481, lastPageBytes: 65_536, oDirect: 0o200000, acceptsHighAddress: true,
  });
});

t.test('an unknown architecture cannot mount', async (t) => {
  const { status, stderr } = runOn({ TEST_ARCH: 's390x' }, programPath('scoutfs'),
    'mount', '-o', 'metadev_path=missing-meta', 'missing-data', 'missing-dir');
  t.equal(status, 1);
  t.match(stderr, /^.*not supported on the s390x architecture: use a host with x64 or arm64\n$/);
});

t.test('a system call is restarted after EINTR only', async (t) => {
  const errnos: number[] = [ERRNO.EINTR, ERRNO.EINTR, ERRNO.EIO, ERRNO.EINTR];
  let calls = 0;
  const ffi = { errno: () => errnos[calls - 1] ?? 0 };
  const call = restarting(ffi, (result: number) => {
    calls += 1;
    return result;
  });
  t.strictSame([call(-1), calls], [-1, 3], 'another error is returned');
  t.strictSame([call(0), calls], [0, 4], 'a stale errno does not matter');
});
