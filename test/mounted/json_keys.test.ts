/**
 * Every key that a release printed with `--json` is still there, with the same type
 * (test/fixtures/releases).
 */
import t from 'tap';
import { skipWithoutFuse } from '../lib/mounted.js';
import { programPath } from '../lib/shared.js';
import { jsonBreaks } from '../release/json_keys.js';
import { recordJsonKeys } from '../release/json_scenario.js';
import { readSnapshots } from '../release/snapshots.js';

const TIMEOUT_MS = 900_000;
t.setTimeout(TIMEOUT_MS);

t.test('no --json key of a release is removed or has another type',
  { skip: skipWithoutFuse(), timeout: TIMEOUT_MS }, async (t) => {
    const now = await recordJsonKeys(programPath('scoutfs'));
    const snapshots = readSnapshots();
    t.ok(snapshots.length > 0, 'a snapshot has --json keys');
    for (const [name, was] of snapshots) t.strictSame(jsonBreaks(was.json, now), [], name);
    // By name, because some lists are filled only at times. Ids in capitals are data.
    const namesOf = (keys = {}): string[] => Object.keys(keys).flatMap((path) => path.split(/\W/));
    const released = new Set(snapshots.flatMap(([, was]) => namesOf(was.json)));
    t.strictSame(namesOf(now).filter((name) => /[a-z][A-Z]/.test(name) && !released.has(name)), [],
      'new keys are snake_case');
  });
