/**
 * Records the public interface of a release, which later versions are then tested against:
 *
 *   node dist/test/release/snapshot.js BUILT-CHECKOUT NAME
 *
 * Run it once for each release, on a checkout of that release. Never run it to make a test pass.
 * It needs root, because it records the `--json` keys on a real mount.
 */
import { writeFileSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { recordJsonKeys } from './json_scenario.js';
import { SNAPSHOT_DIR } from './snapshots.js';
import { describeRelease } from './surface.js';

/** Whether these lists have entries, and `doctor` a warning, depends on the host or on timing. */
const UNSTABLE =
  /^(setup|recover) --json \.(omitted|warnings|notes)\[\]|\.passes\[\]|\[\]\.mount_points/;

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

const surface = await describeRelease(resolve(dir));
const keys = await recordJsonKeys(resolve(dir, 'dist/program/lib/scoutfs.js'));
const json = Object.fromEntries(Object.entries(keys).filter(([key]) => !UNSTABLE.test(key)));
const commands = surface.facts.flatMap((f) => /^command (.*): option --json/.exec(f)?.[1] ?? []);
const unrecorded = commands.filter((command) => !(`${command} --json` in json) &&
  !commands.some((other) => other.startsWith(`${command} `)));
if (unrecorded.length > 0) throw new Error(`add to json_scenario.ts: ${unrecorded.join(', ')}`);

const sections = Object.entries({ ...surface, json })
  .map(([key, value]: [string, object]) => `"${key}": ${section(value)}`);
writeFileSync(join(SNAPSHOT_DIR, `${name}.json`), `{\n${sections.join(',\n')}\n}\n`);
