/** Releasing files that were only read adds nothing to the catalogue. */
import t from 'tap';
import { MINUTE_MS } from '../../../host/archiver/tuning.js';
import { SEGMENT } from '../recall_site.js';
import { FairSite, numbered, sized } from './fair_site.js';
import { ALICE, ROOT } from './in_process.js';

const NAMES = numbered('a', 6);
const [FIRST = '', ...REST] = NAMES;

const partsOf = ({ s }: FairSite): number =>
  [...s.near.objects.keys()].filter((key) => /^n\/\d/.test(key)).length;

/** The agent records reads every 15 s, which moves the files in the change index. */
async function read({ s }: FairSite, name: string): Promise<void> {
  await s.read(name);
  await s.clock.advance(20_000);
}

for (const [size, bytes] of [['large', SEGMENT], ['small', 4096]] as const) {
  for (const before of ['nothing', 'reading all', 'a stage request']) {
    void t.test(`reading and releasing ${size} files after ${before}`, async (t) => {
      const site = await FairSite.start(sized(NAMES, bytes), 'release: {stay: 1m}');
      for (const name of NAMES) site.s.mount.dirty(site.s.mount.find(name).ino);
      if (before === 'a stage request') await site.ask(ALICE, 'stage', NAMES);
      for (const name of before === 'reading all' ? NAMES : []) await site.s.read(name);
      await site.s.clock.advance(20_000);

      // The catalogue lacks the last change of all files, so this release needs a part.
      await read(site, FIRST);
      await site.ask(ALICE, 'release', [FIRST]);
      const parts = partsOf(site);

      for (const name of REST) {
        await read(site, name);
        t.strictSame(await site.ask(ALICE, 'release', [name]), { results: [{ bytes }] });
      }
      t.equal(partsOf(site), parts);
    });
  }
}

void t.test('a change after the read reaches the catalogue before the release', async (t) => {
  const site = await FairSite.start(sized(NAMES));
  const { s } = site;
  await s.clock.advance(11 * MINUTE_MS);
  await read(site, FIRST);
  const parts = partsOf(site);

  s.mount.rename(FIRST, 'renamed');
  t.strictSame(await site.ask(ALICE, 'release', ['renamed']), { results: [{ bytes: SEGMENT }] });
  t.equal(partsOf(site), parts + 1);
});

void t.test("root's command leaves to the agent only the files that it has staged", async (t) => {
  const site = await FairSite.start(sized(NAMES));
  await site.write(['b']);
  await site.s.clock.advance(11 * MINUTE_MS);
  await read(site, FIRST);
  const parts = partsOf(site);

  t.strictSame(await site.ask(ROOT, 'release', [FIRST, 'b'], { onlyStaged: true }),
    { results: [{ bytes: SEGMENT }, {}] });
  t.equal(partsOf(site), parts);
});
