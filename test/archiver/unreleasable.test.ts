/** The online bytes that no release will free, in `status` and in a dry run. */
import t from 'tap';
import { dryRun } from '../../host/archiver/commands/dry_run.js';
import { parsePolicy } from '../../host/archiver/policy/parser.js';
import { countUnreleasable } from '../../host/archiver/reclaim/unreleasable.js';
import { pinName } from '../../host/archiver/state/file_pins.js';
import { STATE } from '../../host/archiver/state/keys.js';
import { QUARANTINE_DIR } from '../../host/archiver/volume/state_paths.js';
import { FLAGS, Scene, bytesOf } from './scene.js';

const BLOCK = 4096;
const POLICY = 'targets: {near: {folder: /n}}\nafter: 0s\nrules: [{match: "tmp*", copies: []}, '
  + '{match: "db*", copies: [near], release: never}, {copies: [near]}]\n';

function count(s: Scene): ReturnType<typeof countUnreleasable> {
  s.cluster.commitAll();
  return s.with(countUnreleasable);
}

function pin(s: Scene, name: string, until: number | null): void {
  s.mount.setXattr(name, pinName(0), JSON.stringify({ since: 1, until, bytes: 0 }));
}

void t.test('each file counts once, for its reason, and needs no agent', async (t) => {
  const s = await Scene.start(POLICY);
  for (const dir of ['bucket', 'bucket/.sgwtmp', QUARANTINE_DIR]) s.mount.mkdir(dir);
  const blocks = { 'bucket/.sgwtmp/part': 1, tmp: 2, flagged: 4, db: 8, pinned: 16, expired: 32,
    [`${QUARANTINE_DIR}/old`]: 64, 'bucket/.sgwtmp/done': 128 };
  for (const [name, n] of Object.entries(blocks)) await s.mount.write(name, bytesOf('', n * BLOCK));
  s.mount.link('bucket/.sgwtmp/done', 'bucket/object');
  s.mount.setXattr('flagged', FLAGS, '4');
  pin(s, 'db', null);
  pin(s, 'pinned', null);
  pin(s, 'expired', 2);

  const unreleasable = { gatewayUploadBytes: BLOCK, noCopyBytes: 6 * BLOCK, neverBytes: 8 * BLOCK,
    pinnedBytes: 16 * BLOCK, quarantineBytes: 64 * BLOCK };
  t.strictSame(await count(s), { estimated: false, ...unreleasable });
  const policy = parsePolicy(Buffer.from(POLICY), 'policy');
  t.hasStrict(await s.clock.until(dryRun(s.effects(), policy, () => undefined)), { unreleasable,
    targets: { near: { bytes: 184 * BLOCK } }, releasable: { bytes: 160 * BLOCK } });
});

void t.test('a large volume is estimated from the files that the agents have seen', async (t) => {
  const s = await Scene.start(POLICY);
  s.cluster.capacityBytes = 2500 * BLOCK;
  s.mount.mkdir('.sgwtmp');
  const parts = Array.from({ length: 1000 }, (_, i) => `.sgwtmp/${i}`);
  for (const name of parts) await s.mount.write(name, bytesOf(name, BLOCK));
  for (let i = 0; i < 2000; i++) s.mount.create(`empty${i}`);
  await s.mount.write('tmp', bytesOf('tmp', 100 * BLOCK));
  await s.mount.write('plain', bytesOf('plain', 50 * BLOCK));
  await s.once();

  const first = await count(s);
  t.hasStrict(first, { estimated: true, noCopyBytes: 100 * BLOCK, pinnedBytes: 0 });
  t.ok(Math.abs(first.gatewayUploadBytes / BLOCK - 1000) < 100, `${first.gatewayUploadBytes}`);
  const sample = await s.with(({ state }) => state.get(STATE.unreleasable));
  t.ok(sample !== null && sample.inos.length < 250, 'a count reads only a part of the files');

  for (const name of parts) s.mount.unlink(name);
  t.equal((await count(s)).gatewayUploadBytes, 0, 'a deletion shows at once');

  pin(s, 'plain', null);
  const gone = Array.from({ length: 1000 }, (_, i) => BigInt(1e6 + i));
  await s.with(({ state }) =>
    state.set(STATE.unreleasable, { inos: [...gone, ...sample?.inos ?? []] }));
  await s.once();
  t.hasStrict(await count(s), { noCopyBytes: 100 * BLOCK, pinnedBytes: 50 * BLOCK },
    'deleted files make room in a full sample');

  await s.setPolicy(POLICY.replace('db*', 'plain'));
  t.hasStrict(await count(s), { neverBytes: 50 * BLOCK, pinnedBytes: 0 });
});
