/** Existing targets get the README of this release, once, unless that would disturb them. */
import t from 'tap';
import { README_KEY, README_TITLE } from '../../host/archiver/targets/marker.js';
import { TARGET_README } from '../../host/archiver/targets/readme.js';
import { TargetError } from '../../host/archiver/targets/target.js';
import { DAY_MS } from '../../host/archiver/tuning.js';
import type { MemoryTarget } from './memory_target.js';
import { ONE, Scene, TAPE } from './scene.js';

const OUTDATED = `${README_TITLE}\nAn earlier recipe.\n`;

const readmeOn = ({ objects }: MemoryTarget): string => String(objects.get(README_KEY)?.bytes);

/** @returns the requests for the README in each of two weeks */
async function twoAudits(s: Scene, target: MemoryTarget, text: string, isReadOnly = false):
Promise<string[][]> {
  target.objects.set(README_KEY, { bytes: Buffer.from(text), state: 'warm' });
  const weeks: string[][] = [[], []];
  for (const requests of weeks) {
    target.onStep = ({ op, key, phase }) => {
      if (key !== README_KEY || phase !== 'begin') return;
      requests.push(op);
      if (isReadOnly && op === 'put') throw new TargetError('refused', target.name, 'read-only');
    };
    await s.once();
    await s.clock.until(s.clock.sleep(8 * DAY_MS), 9 * DAY_MS);
  }
  return weeks;
}

t.test('an outdated README is replaced', async (t) => {
  const s = await Scene.start(ONE);
  t.strictSame(await twoAudits(s, s.near, OUTDATED), [['get', 'put'], []]);
  t.equal(readmeOn(s.near), TARGET_README);
});

t.test('a current or a foreign README stays', async (t) => {
  for (const text of [TARGET_README, 'precious']) {
    const s = await Scene.start(ONE);
    t.strictSame(await twoAudits(s, s.near, text), [['get'], []]);
  }
});

t.test('a target that refuses it is not asked again', async (t) => {
  const s = await Scene.start(ONE);
  t.strictSame(await twoAudits(s, s.near, OUTDATED, true), [['get', 'put'], []]);
});

t.test('no tape is loaded for it', async (t) => {
  const { s, tape } = await Scene.withTape(TAPE);
  t.strictSame(await twoAudits(s, tape, OUTDATED), [[], []]);
});
