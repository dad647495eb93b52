/**
 * The plan of `scoutfs recover` for each row of the table in docs/recover.md, and its promise never
 * to overwrite a volume, for every combination of findings.
 */
import t from 'tap';
import type { Answers, Contents, Facts, RepairFacts, Route } from '../../host/admin/recover/decision.js';
import { chooseRoute, openQuestions, overwrittenBy } from '../../host/admin/recover/decision.js';

const BLANK: Contents = { kind: 'blank' };
const EXT4: Contents = { kind: 'foreign', what: 'an ext4 file system' };
const META: Contents = { kind: 'volume', role: 'metadata', fsid: 1n };
const DATA: Contents = { kind: 'volume', role: 'data', fsid: 1n };
const OTHER_DATA: Contents = { kind: 'volume', role: 'data', fsid: 2n };

const ABSENT: RepairFacts = { outcome: 'absent' };
const REPAIRABLE: RepairFacts = { outcome: 'repairable' };
const CONSISTENT: RepairFacts = { outcome: 'consistent' };
const HOPELESS: RepairFacts = { outcome: 'hopeless', reason: 'no roots' };
const REFUSED: RepairFacts = { outcome: 'refused', reason: 'a corrupt sync log' };

type More = Partial<Facts> & { force?: boolean; hasTime?: boolean };

function choose(meta: Contents, data: Contents, more: More = {}): ReturnType<typeof chooseRoute> {
  const { force = false, hasTime = false, ...facts } = more;
  return chooseRoute({
    meta: { path: '/m', contents: meta }, data: { path: '/d', contents: data },
    repair: null, standing: null, hasDump: true, hasOpenTips: false, knownFsids: [1n], ...facts,
  }, { force, hasTime });
}

function planOf(meta: Contents, data: Contents, more?: More): string {
  const route = choose(meta, data, more);
  return 'refusal' in route ? route.refusal : `${route.situation} ${route.volume} ${route.files}`;
}

t.test('the situations', async (t) => {
  t.equal(planOf(BLANK, BLANK), 'both_lost load adopt');
  t.equal(planOf(BLANK, BLANK, { hasDump: false }), 'both_lost mkfs rebuild');
  t.equal(planOf(BLANK, BLANK, { hasTime: true }), 'both_lost mkfs rebuild');
  t.equal(planOf(BLANK, BLANK, { hasOpenTips: true }), 'both_lost mkfs rebuild');
  t.equal(planOf(BLANK, DATA, { repair: ABSENT }), 'metadata_lost load adopt');
  t.equal(planOf(META, BLANK, { repair: ABSENT }), 'data_lost repair adopt');
  t.equal(planOf(META, DATA, { repair: REPAIRABLE }), 'corrupt repair adopt');
  t.equal(planOf(META, DATA, { repair: CONSISTENT, standing: 'behind' }), 'behind keep adopt');
  t.equal(planOf(META, DATA, { repair: CONSISTENT, standing: 'current' }), 'intact keep adopt');
  t.equal(planOf(META, DATA, { repair: CONSISTENT, standing: 'rebuilding' }),
    'both_lost keep rebuild');
});

t.test('a device whose start was overwritten is repaired, not replaced', async (t) => {
  for (const start of [BLANK, EXT4]) {
    t.equal(planOf(start, DATA, { repair: REPAIRABLE, force: true }), 'corrupt repair adopt');
    t.equal(planOf(META, start, { repair: REPAIRABLE, force: true }), 'corrupt repair adopt');
  }
});

t.test('each refusal names the way out', async (t) => {
  t.match(planOf(DATA, META), /^\/m is the data device.*their order/);
  t.match(planOf(META, OTHER_DATA), /different volumes.*blank device/);
  t.match(planOf(BLANK, OTHER_DATA, { repair: ABSENT }), /^\/d .* not written to this archive/);
  t.match(planOf(BLANK, EXT4), /^\/d contains an ext4.*--force/);
  t.match(planOf(BLANK, DATA, { repair: ABSENT, hasDump: false }), /--dump.*blank device/);
  t.match(planOf(BLANK, DATA, { repair: HOPELESS }), /no roots.*--force/);
  t.match(planOf(META, DATA, { repair: HOPELESS, force: true }), /no roots.*blank device/);
  t.match(planOf(META, DATA, { repair: REFUSED }), /corrupt sync log.*--repair-report/);
  t.match(planOf(META, DATA, { repair: REPAIRABLE, hasTime: true }), /^--at needs two blank/);
  t.match(planOf(META, DATA, { repair: CONSISTENT, standing: 'empty' }), /by mistake.*--force/);
  t.match(planOf(META, DATA, { repair: CONSISTENT, standing: 'stateless', knownFsids: [2n] }),
    'not written to this archive');
  t.match(planOf(META, DATA, { repair: CONSISTENT, standing: 'drill' }), /drill.*blank devices/);
  t.match(planOf(META, DATA, { repair: CONSISTENT, standing: 'other_archive' }), 'another archive');
});

t.test('no volume is overwritten, and other data only with --force', async (t) => {
  const contents = [BLANK, EXT4, META, DATA, OTHER_DATA];
  const findings = [null, ABSENT, REPAIRABLE, CONSISTENT, HOPELESS, REFUSED].flatMap((repair) =>
    ([null, 'current', 'behind', 'empty', 'stateless'] as const).flatMap((standing) =>
      Array.from({ length: 8 }, (_, bits): More => ({ repair, standing, knownFsids: [],
        force: (bits & 1) > 0, hasTime: (bits & 2) > 0, hasDump: (bits & 4) > 0 }))));

  const violations: object[] = [];
  for (const devices of contents.flatMap((meta) => contents.map((data) => ({ meta, data })))) {
    for (const more of findings) {
      // A repair finds a device absent only if it has no super block.
      const hasBoth = devices.meta.kind === 'volume' && devices.data.kind === 'volume';
      const route = choose(devices.meta, devices.data, more);
      if ('refusal' in route || (hasBoth && (more.repair === ABSENT || more.repair === null))) continue;

      for (const { kind } of overwrittenBy(route).map((name) => devices[name])) {
        if (kind === 'volume' || (kind === 'foreign' && more.force !== true)) {
          violations.push({ devices, more });
        }
      }
    }
  }
  t.strictSame(violations, []);
});

t.test('only what cannot be known is asked', async (t) => {
  const asked = (situation: Route['situation'], lease: string | null, unreachable: string[],
    answers: Partial<Answers> = {}): string =>
    openQuestions({ situation, volume: 'keep', files: 'adopt' },
      { lease, unreachable, hasOpenTips: false, hasOldPolicy: false },
      { isOriginalGone: false, lostTargets: [], rollback: null, ...answers })
      .map(({ advice }) => /--[a-z-]+( far)?/.exec(advice)?.[0]).join();

  t.equal(asked('both_lost', null, []), '', 'an owner that has stopped cleanly');
  t.equal(asked('intact', 'a lease', []), '--original-gone', 'it may be a copy of a live volume');
  t.equal(asked('behind', 'a lease', ['far']), '--lost-target far,--original-gone,--catch-up');
  t.equal(asked('behind', 'a lease', ['far'], { lostTargets: ['near'], isOriginalGone: true }),
    '--lost-target far,--catch-up');
  t.equal(asked('behind', 'a lease', ['far'],
    { lostTargets: ['far'], isOriginalGone: true, rollback: 'keep-state' }), '');
});
