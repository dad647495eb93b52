/** Releases are compared by their numbers, and a restart state of too old a one is refused. */
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { OLDEST_RELEASE, RELEASE, isSupportedRelease } from '../../host/env/release.js';
import { decodeState, encodeState } from '../../host/super/restart/state.js';
import { fixturesDir } from '../lib/shared.js';

t.test('the supported releases', async (t) => {
  for (const release of [undefined, OLDEST_RELEASE, RELEASE, '0.7.1', '0.10.0', '1.0.0-rc.1']) {
    t.ok(isSupportedRelease(release), String(release));
  }
  for (const release of ['0.6.0', '0.6.10', '0.1.0', '']) t.notOk(isSupportedRelease(release));
});

t.test('a restart state names its release', async (t) => {
  const state = decodeState(fs.readFileSync(join(fixturesDir, 'restart/state-0.7.0.json'), 'utf8'));
  const textOf = (release: string): string =>
    encodeState({ ...state, process: { ...state.process, release } });

  t.equal(decodeState(textOf(RELEASE)).process.release, RELEASE);
  t.throws(() => decodeState(textOf('0.6.0')), /older than release 0.7.0; .*unmount/);
});
