/** `rebuild` and `adopt` of many files: calls to the daemon are counted, and limits are shrunk. */
import t from 'tap';
import { adoptArchive } from '../../../host/archiver/recovery/adopt.js';
import { SpillMap } from '../../../host/archiver/spill/spill_map.js';
import { ledgerPath } from '../../../host/archiver/state/ledger.js';
import type { Scratch } from '../../../host/env/scratch.js';
import { DIR, line } from '../catalogue/crafted.js';
import { memoryScratch } from '../catalogue/oracle.js';
import { ONE, ON_DEMAND, Scene } from '../scene.js';
import { SimCluster } from '../sim_cluster.js';
import { loadDump, simRoot } from '../sim_tree.js';
import type { SimVolume } from '../sim_volume.js';
import { Archive, archived, file, findings, xattr } from './archive.js';
import { archive, command, put } from './site.js';

const FILES = 120;
const numbers = (length: number): number[] => Array.from({ length }, (_, i) => i);

/** Collects the calls from now on, except batch calls. */
function singleCalls(volume: SimVolume): string[] {
  const calls: string[] = [];
  volume.onStep = (op) => { if (!['create file', 'describe'].includes(op)) calls.push(op); };
  return calls;
}

/** The inodes of a directory, without the numbers that the volume assigns. */
function filesOf({ mount }: SimVolume, dir: string): unknown[] {
  return [...mount.find(dir).entries.keys()].sort().map((name) => {
    const node = mount.find(`${dir}/${name}`);
    const { mode, uid, gid, size, mtimeNs, ctimeNs, crtimeNs, dataVersion, retention } = node;
    return [name, mode, uid, gid, size, mtimeNs, ctimeNs, crtimeNs, dataVersion, retention,
      node.links.length, [...node.blocks.keys()], ...[...node.xattrs].map(([key, value]) =>
        `${key}=${String(value).replace(`"dataSeq":"${node.dataSeq}"`, 'own')}`).sort()].join(' ');
  });
}

t.test('rebuild creates and resumes without a single call per file', async (t) => {
  const a = new Archive(t);
  const newVolume = (): SimVolume => new SimCluster(a.clock).mount().volume();
  const [segment, sparse] = await a.pack([a.near], 'data', Buffer.alloc(9000));
  a.part([line(2, DIR, [[1, 'd']]), archived(3, [[2, 'link'], [2, 'link2']], segment),
    archived(4, [[2, 'sparse']], sparse, { holes: [[4096n, 4096n]] })]);
  const [few, many, resumed, upstream] = [newVolume(), newVolume(), newVolume(), newVolume()];
  const [fewCalls, manyCalls] = [singleCalls(few), singleCalls(many)];
  await a.rebuild({ volume: few });
  a.part(numbers(FILES).map((i) => archived(10 + i, [[2, `f${i}`]], segment,
    { uid: i, retention: i === 5, xattrs: [xattr('user.x', '"dataSeq":"-1"')] })));
  upstream.batch = null;
  t.strictSame((await a.rebuild({ volume: many })).report.counts,
    (await a.rebuild({ volume: upstream })).report.counts);
  t.strictSame(filesOf(many, 'd'), filesOf(upstream, 'd'), 'the same files as with single calls');
  t.ok(manyCalls.length < fewCalls.length + FILES / 2, `${manyCalls.length} calls`);

  await new Promise<void>((killed) => {
    resumed.onStep = () => {
      if (resumed.mount.lookup('d')?.entries.size !== 100) return;
      resumed.kill();
      killed();
    };
    void a.rebuild({ volume: resumed }).catch(() => undefined);
  });
  const again = resumed.mount.volume();
  again.mount.find('d/f1').uid = 999;
  const calls = singleCalls(again);
  const result = await a.rebuild({ volume: again });
  t.has(result.report.counts, { unchanged: 100, corrected: 1 });
  t.strictSame([findings(result), filesOf(again, 'd')], [[], filesOf(upstream, 'd')]);
  t.ok(calls.length < fewCalls.length + FILES / 2, `${calls.length} calls after the kill`);
});

t.test('rebuild makes no single call per ledger', async (t) => {
  const a = new Archive(t);
  const [segment] = await a.pack([a.near], 'data');
  // They share a directory, and each lacks its copy on `far`.
  const ids = numbers(FILES).map((i) => BigInt(i + 1) << 8n);
  const counts: number[] = [];
  for (const some of [ids.slice(0, 1), ids]) {
    for (const id of some) {
      a.ledgers.set(id, [xattr('scoutfs.hide.arc.want.far', '{}')]);
      a.unwritten.add(id);
    }
    a.part([archived(2, [[1, 'f']], segment)]);
    const volume = new SimCluster(a.clock).mount().volume();
    const calls = singleCalls(volume);
    await a.rebuild({ volume });
    counts.push(calls.length);
    const ledgers = some.map((id) => volume.mount.find(ledgerPath(id)));
    t.strictSame(new Set(ledgers.map(({ size, xattrs }) => [size, ...xattrs.keys()].join())),
      new Set(['1,scoutfs.hide.arc.want.far']));
  }
  t.ok((counts[1] ?? 0) < (counts[0] ?? 0) + FILES / 2, counts.join(' and '));
});

t.test('adopt makes no single call per released file', async (t) => {
  const counts: number[] = [];
  for (const files of [1, 40]) {
    const s = await Scene.start(ONE + ON_DEMAND);
    await put(s.mount, Object.fromEntries(numbers(files).map((i) => [`d/${i}`, 'data'])));
    await archive(s);
    s.cluster.commitAll();
    const dump = s.cluster.clone();
    await put(s.mount, { later: 'later' });
    await archive(s);
    const volume = loadDump(dump, { offline: true }).mount().volume();
    const calls = singleCalls(volume);
    t.has(await command(s, { volume }, (recovery, ctx) => adoptArchive(ctx, recovery,
      { root: simRoot(volume), rollForward: true, onLoss: () => undefined })),
    { status: 0, rolledForward: { report: { counts: { files: 1 } } } });
    counts.push(calls.length);
  }
  t.ok((counts[1] ?? 0) < (counts[0] ?? 0) + 20, counts.join(' and '));
});

/** Scratch space that shows what is written to it, and how many files are open. */
class WatchedScratch implements Scratch {
  text = '';
  open = 0;

  async create(): ReturnType<Scratch['create']> {
    const inner = await memoryScratch.create();
    this.open++;
    return { ...inner, close: async () => { this.open--; }, append: (bytes) => {
      this.text += Buffer.from(bytes).toString();
      return inner.append(bytes);
    } };
  }
}

t.test('hard links, chosen versions, listings and ledgers spill to scratch space', async (t) => {
  const [a, scratch, lines] = [new Archive(t), new WatchedScratch(), [] as string[]];
  const links = (i: number): [number, string][] => [[1, `a${i}`], [1, `z${i}`]];
  for (const i of numbers(20)) lines.push(archived(10 + i, links(i), ...await a.pack([a.near], 'x')));
  a.part(lines);
  a.part(numbers(20).map((i) => file(10 + i, links(i), 2, 7)));
  const { report, status } = await a.rebuild({ effects: { scratch, tuning: { spillChars: 300 } } });
  t.has({ status, older: report.olderCount, open: scratch.open, ...report.counts },
    { status: 4, older: 40, open: 0, files: 20, hard_links: 20, bytes: 20n });
  t.strictSame(['{"names":', '"isOlder":', '"key":"c/', '\t[["scoutfs.hide.arc.copy']
    .filter((text) => !scratch.text.includes(text)), []);
});

t.test('a spilled map is read while it grows, and has few files', async (t) => {
  const scratch = new WatchedScratch();
  await using map = new SpillMap<number>({ scratch, chars: 100 });
  const found = [];
  for (const i of numbers(200)) {
    found.push(await Promise.all([map.set(`k${i}`, i), map.get(`k${(i - 1) >> 1}`), map.get(`x${i}`)]));
  }
  t.strictSame(found,
    numbers(200).map((i) => [undefined, i === 0 ? undefined : (i - 1) >> 1, undefined]));
  t.ok(scratch.open > 0 && scratch.open <= 20, `${scratch.open} files`);
});
