/**
 * Each tree of the view equals what `restore --at` reads, or both fail: for random histories, for
 * forks, and for the stored archives of earlier releases. SCOUTFS_SEED and SCOUTFS_SEEDS select
 * the histories.
 */
import { execFileSync } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { parsePolicy } from '../../../host/archiver/policy/parser.js';
import { Recovery } from '../../../host/archiver/restore/recovery.js';
import { openTarget } from '../../../host/archiver.js';
import { History } from '../../../host/archiver/view/history.js';
import { typeOf } from '../../../host/archiver/volume/file_type.js';
import { realTargetIo } from '../../../host/env/archive_io.js';
import { realClock as clock } from '../../../host/env/clock.js';
import { realCodecIo } from '../../../host/env/codec_io.js';
import { realRandom as random } from '../../../host/env/random.js';
import { seeded } from '../../lib/core.js';
import { nightly } from '../../lib/mounted.js';
import { SEEDED, seedRange } from '../../lib/seeds.js';
import { fixturesDir, tempDir } from '../../lib/shared.js';
import { format2Targets } from '../catalogue/fixture_targets.js';
import { memoryScratch } from '../catalogue/oracle.js';
import { Archive } from '../restore/archive.js';
import { index, read } from '../restore/forked_readers.js';
import { ForkedSite } from '../restore/forked_site.js';
import { History as RandomHistory } from '../restore/history.js';
import { compareAll, filesOf } from './trees.js';

const PARTS = 24;

for (const seed of seedRange(nightly() ? 100 : 4)) {
  const hasIndex = seed % 4 !== 1;

  void t.test(`seed ${seed}: a growing history, index: ${hasIndex}`, SEEDED, async (t) => {
    const [a, below] = [new Archive(t), seeded(seed)];
    const writer = new RandomHistory(a, below);
    await writer.step();
    await using history = await History.open(await a.open({}));

    while (writer.parts < PARTS) {
      await writer.step();
      if (below(8) === 0) await (below(2) === 0 ? writer.interim() : writer.diverge());
      if (hasIndex && below(3) === 0) await a.index();
      if (below(3) > 0) await history.refresh();
    }
    await history.refresh();
    t.ok(await compareAll(history, await a.open({})) > PARTS, 'most times have a tree');

    // The caches now have every tree.
    writer.expire();
    writer.lose(1 + below(PARTS));
    await history.refresh();
    await compareAll(history, await a.open({}));

    await using fresh = await History.open(await a.open({}));
    await compareAll(fresh, await a.open({}));
  });
}

for (const seed of seedRange(nightly() ? 40 : 2)) {
  const recovered = seed % 2 === 0 ? 'dump' : 'rebuild';
  const hasIndex = seed % 4 >= 2;

  void t.test(`seed ${seed}: a fork by a ${recovered}, index: ${hasIndex}`, SEEDED, async (t) => {
    const site = await ForkedSite.build(recovered, seeded(seed));
    if (hasIndex) await index(site);

    await read(site, {}, async (recovery) => {
      const history = await History.open(recovery);
      await compareAll(history, recovery);

      const { listing } = history;
      for (const { atMs, files } of site.moments) {
        const head = await listing.select(atMs);
        const shown = [...await filesOf(await listing.tree(listing.partAt(listing.slotOf(head))))]
          .filter(([path, line]) => typeOf(line) === 'file' && !path.startsWith('./.scoutfs'));
        t.strictSame(new Map(shown.map(([path, { size }]) => [path.slice(2), Number(size)])),
          new Map([...files].map(([path, { text }]) => [path, text.length])), `at ${atMs}`);
      }
      t.equal(listing.bySlot.size, recovery.store.parts.length, 'no two parts share a slot');
    });
  });
}

for (const [fixture, name] of
  [['archive-1', 'plain'], ['archive-2', 'encrypted'], ['archive-2', 'compressed']] as const) {
  void t.test(`the ${name} target of ${fixture}`, async (t) => {
    const { dir, remove } = tempDir('view');
    t.teardown(remove);
    const source = join(fixturesDir, fixture);
    execFileSync('tar', ['-xzf', join(source, 'target.tar.gz'), '-C', dir]);

    const spec = name === 'plain' ? JSON.stringify({ folder: join(dir, 'near') })
      : format2Targets({ dir }, fs.readFileSync(join(source, 'test-identity.txt'), 'utf8'))[name];
    const policy = `targets: {${name}: ${spec}}\nrules: [{copies: [${name}]}]\n`;
    const recovery = await Recovery.open({
      clock, random, scratch: memoryScratch, codec: realCodecIo, err: (line) => t.fail(line),
      openTarget: (each) => openTarget(each, { clock, random, io: realTargetIo }),
    }, parsePolicy(Buffer.from(policy), 'policy'), null);
    await using history = await History.open(recovery);
    t.ok(await compareAll(history, recovery) > 0);

    const { listing } = history;
    const shown = [...await filesOf(await listing.tree(await listing.select()))]
      .filter(([path]) => !path.startsWith('./.scoutfs-archive'))
      .map(([path, { mode, mtime }]) => [path, `${mode} ${mtime}`] as const);
    const stored = JSON.parse(fs.readFileSync(join(source, 'tree.json'), 'utf8')) as
      Record<string, string>;
    const expected = Object.entries(stored).map(([path, text]) => {
      const first = text.startsWith('link to ') ? stored[text.slice('link to '.length)] : text;
      const { mode, mtimeNs } = JSON.parse(first ?? '') as Record<string, string>;
      return [path, `${mode} ${mtimeNs}`] as const;
    });
    t.strictSame(new Map(shown), new Map(expected));
  });
}
