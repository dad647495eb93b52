/** Work that the agent must leave out: early copies that free nothing, and repeated judgements. */
import t from 'tap';
import { runAgent } from '../../host/archiver/agent/agent.js';
import { dependsOnDirectories } from '../../host/archiver/policy/glob.js';
import { Stop } from '../../host/archiver/stop.js';
import { MINUTE_MS, SECOND_MS } from '../../host/archiver/tuning.js';
import { countCalls } from './call_counts.js';
import { ONE, ON_DEMAND, Scene, bytesOf } from './scene.js';

const KIB = 1024;
const NEAR = 'targets: {near: {folder: /n}}\n';
const namesOf = (prefix: string, length: number): string[] =>
  Array.from({ length }, (_, nr) => `${prefix}${nr}`);

/** A device of 512 KiB, and an agent that sees the files in `open` as open for writing. */
async function withSmallDevice(policy: string, open = new Set<string>()): Promise<Scene> {
  const s = await Scene.start(`${policy}after: 2m\n`);
  s.cluster.capacityBytes = 512 * KIB;
  s.cluster.writersWait = true;

  const openFor = (ino: bigint) => Promise.resolve(
    [...open].some((name) => s.mount.lookup(name)?.ino === ino) ? 'writing' as const : null);
  void runAgent(s.effects(Object.assign(s.mount.volume(), { openFor })), new Stop(s.clock));
  await s.clock.advance(2 * SECOND_MS);
  return s;
}

async function write(s: Scene, name: string, length: number, offset = 0): Promise<void> {
  await s.clock.until(s.mount.write(name, bytesOf(name, length), offset), MINUTE_MS);
  await s.clock.advance(SECOND_MS / 4);
}

void t.test('a migration copies no file early that cannot be released', async (t) => {
  const rules = 'rules: [{match: kept, copies: [near], release: never}, {copies: [near]}]\n';
  const s = await withSmallDevice(NEAR + rules, new Set(['recording']));
  await write(s, 'kept', 8 * KIB);
  await write(s, 'recording', 8 * KIB);

  for (const [nr, name] of namesOf('in', 32).entries()) {
    await write(s, name, 32 * KIB);
    if (nr % 4 === 0) await write(s, 'recording', KIB, (8 + nr / 4) * KIB);
  }
  const isStored = (name: string): boolean => s.containers()
    .some((key) => s.near.objects.get(key)?.bytes.includes(bytesOf(name, KIB)));
  t.strictSame(['kept', 'recording', 'in0'].filter(isStored), ['in0']);

  await s.clock.advance(2.5 * MINUTE_MS);
  t.strictSame(s.copied('kept', 'recording'), ['kept', 'recording'], 'they are copied once rested');
});

void t.test('a short wait for space copies only the oldest files', async (t) => {
  const s = await withSmallDevice(ONE);
  const names = namesOf('f', 30);
  for (const name of names.slice(0, -1)) {
    await write(s, name, 16 * KIB);
    s.cluster.commitAll();
  }
  await s.clock.advance(10 * SECOND_MS);
  t.strictSame(s.copied(...names.slice(0, -1)), []);

  await write(s, 'f29', 64 * KIB);
  await s.clock.advance(20 * SECOND_MS);
  const copied = s.copied(...names);
  t.strictSame(copied, names.slice(0, copied.length));
  const released = s.offline(...names).length;
  t.ok(released > 0 && copied.length <= 2 * released, `${copied.length} for ${released} releases`);
});

void t.test('a file that was open in one shortage makes room in the next', async (t) => {
  const open = new Set(['recording']);
  const s = await withSmallDevice(ONE, open);
  await write(s, 'recording', 256 * KIB);
  for (const name of namesOf('in', 12)) await write(s, name, 32 * KIB);
  t.strictSame([s.copied('recording'), s.offline('in0')], [[], ['in0']]);

  open.clear();
  for (let at = 0; at < 384 * KIB; at += 32 * KIB) await write(s, 'large', 32 * KIB, at);
  t.strictSame(s.offline('recording'), ['recording']);
});

void t.test('writers do not wait for the long upload of one early copy', async (t) => {
  const s = await withSmallDevice(ONE);
  await write(s, 'large', 256 * KIB);
  s.cluster.commitAll();
  for (const name of namesOf('f', 26)) await write(s, name, 8 * KIB);

  let slowKey: string | undefined;
  s.near.chunkBytes = KIB;
  s.near.onStep = async ({ op, key }) => {
    if (op === 'put' && key.startsWith('c/')) slowKey ??= key;
    // Slow, but not stalled.
    if (key === slowKey) await s.clock.sleep(2 * SECOND_MS);
  };
  await write(s, 'next', 64 * KIB);
  t.strictSame([s.copied('large'), s.offline('f0')], [[], ['f0']]);
});

/** Ten snapshots share three files. @returns the inspections of those files after a rotation */
async function rotate(pattern: string): Promise<{ s: Scene; inspections: number }> {
  const rules = `rules: [{match: '${pattern}', copies: []}, {copies: [near]}]\n`;
  const s = await Scene.start(NEAR + ON_DEMAND + rules);
  const [dirs, names] = [namesOf('daily.', 10), namesOf('f', 3)];
  for (const dir of dirs) s.mount.mkdir(dir);
  for (const name of names) {
    await s.write(`daily.0/${name}`);
    for (const dir of dirs.slice(1)) s.mount.link(`daily.0/${name}`, `${dir}/${name}`);
  }
  for (let i = 0; i < 2; i++) await s.once();

  const inspect = async (): Promise<number> => {
    const volume = s.mount.volume();
    const calls = countCalls(volume, names.map((name) => s.mount.find(`daily.1/${name}`)));
    await s.once(volume);
    return calls.opens + calls.described;
  };
  for (let nr = dirs.length; nr > 0; nr--) s.mount.rename(`daily.${nr - 1}`, `daily.${nr}`);
  return { s, inspections: await inspect() };
}

void t.test('a rotation of hard-link trees', async (t) => {
  t.equal((await rotate('**/*.tmp')).inspections, 0, 'no pattern depends on a directory');

  const { inspections } = await rotate('scratch/**');
  t.ok(inspections >= 3 && inspections <= 2 * 3, `each file is judged once: ${inspections}`);

  const { s } = await rotate('daily.?/*');
  t.strictSame(s.copied('daily.10/f0'), ['daily.10/f0'], 'by all its names');
});

void t.test('the patterns that a renamed directory can affect', (t) => {
  const dependent = ['*.tmp', 'tmp/**', '**/tmp/*', '**/{a,b/c}', '**/**{a}', '{**/a,b}', '*/a'];
  const independent = ['**', '**/*.tmp', '**/{core,*.o}', '**/[ab]?'];
  t.strictSame([...dependent, ...independent].filter(dependsOnDirectories), dependent);
  t.end();
});
