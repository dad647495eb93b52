/**
 * Records the public interface of a release, which later versions are then tested against:
 *
 *   node dist/test/release/snapshot.js BUILT-CHECKOUT NAME
 *
 * Run it once for each release, on a checkout of that release. Never run it to make a test pass.
 */
import { writeFileSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { SNAPSHOT_DIR, describeRelease } from './surface.js';

const [dir, name] = process.argv.slice(2);
if (dir === undefined || name === undefined) {
  console.error('usage: snapshot.js BUILT-CHECKOUT NAME');
  process.exit(2);
}

/** JSON with one entry on each line. */
function section(value: object): string {
  return Array.isArray(value) ? `[\n${value.map((v) => JSON.stringify(v)).join(',\n')}\n]`
    : `{\n${Object.entries(value).map(([k, v]) => `"${k}": ${JSON.stringify(v)}`).join(',\n')}\n}`;
}

const sections = Object.entries(await describeRelease(resolve(dir)))
  .map(([key, value]: [string, object]) => `"${key}": ${section(value)}`);
writeFileSync(join(SNAPSHOT_DIR, `${name}.json`), `{\n${sections.join(',\n')}\n}\n`);
