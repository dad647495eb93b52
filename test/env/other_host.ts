/**
 * Makes this process look as if it ran on another kind of host. For `node --import`, with
 * TEST_ARCH (a value of `process.arch`) or TEST_PAGE_BYTES in the environment.
 */
import fs from 'node:fs';
import { syncBuiltinESMExports } from 'node:module';

const AT_PAGESZ = 6n;
const { TEST_ARCH: arch, TEST_PAGE_BYTES: pageBytes } = process.env;

if (arch !== undefined) Object.defineProperty(process, 'arch', { value: arch });
if (pageBytes !== undefined) {
  const auxv = Buffer.from(BigUint64Array.of(33n, AT_PAGESZ, AT_PAGESZ, BigInt(pageBytes)).buffer);
  const { readFileSync } = fs;
  Object.assign(fs, {
    readFileSync: (...args: Parameters<typeof readFileSync>) =>
      args[0] === '/proc/self/auxv' ? auxv : readFileSync(...args),
  });
  syncBuiltinESMExports();
}
