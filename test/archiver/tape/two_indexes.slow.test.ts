/**
 * Two indexes of one pool. The second is not created while the first is known to be in use. If it
 * exists anyway, neither erases an object of the other, or reports it as missing.
 */
import * as fs from 'node:fs';
import t from 'tap';
import type { Heartbeat } from '../../../host/archiver.js';
import { usesPool } from '../../../host/cli/commands/tape_sharing.js';
import type { TapeRig } from './rig.js';
import { KIB, MARKER, fails, keys, labelled, ok, place, put, reads } from './store_steps.js';

/** The same library, from a host with its own index. */
function otherHost(rig: TapeRig): TapeRig {
  const [configPath, indexDir] = [`${rig.configPath}.other`, `${rig.indexDir}.other`];
  const config = fs.readFileSync(rig.configPath, 'utf8').replace(rig.indexDir, indexDir);
  fs.writeFileSync(configPath, `${config}pool: tape\n`);
  return Object.assign(Object.create(rig) as TapeRig, { configPath, indexDir });
}

async function twoIndexes(): Promise<[TapeRig, TapeRig]> {
  const rig = await labelled({ capacityBytes: 1000 * KIB, inProcess: true });
  await put(rig, MARKER, 40);
  const other = otherHost(rig);
  await ok(other, ['scan']);
  return [rig, other];
}

t.test('no index is created while another host uses the pool', async (t) => {
  const rig = await labelled({ inProcess: true });
  const other = Object.assign(otherHost(rig), { otherHosts: ['node1'] });
  rig.insert('B00001');
  rig.resetCounters();
  fails(t, await other.run(['status']), 75, /no index.*share its index/);
  for (const args of [['scan'], ['scan', 'A00001'], ['label', 'B00001']]) {
    fails(t, await other.run(args), 75, /node1 uses target .* with an index/);
  }
  t.equal(rig.counters().operations, 0, 'the drive has not moved');
  t.notOk(fs.existsSync(other.indexDir));

  rig.otherHosts = ['node2'];
  await t.resolves(ok(rig, ['scan']), 'an existing index can be updated');
});

t.test('the agents that have shared a lost index do not prevent its scan', async (t) => {
  const uses = (fields: object): boolean =>
    usesPool({ targetErrors: { tape: 0 }, problems: [], ...fields } as unknown as Heartbeat, 'tape');
  t.notOk(uses({ problems: [{ target: 'tape', access: 'read', kind: 'down' }] }));
  t.notOk(uses({ driveless: ['tape'] }), 'an agent without a drive reports no problem');
  t.notOk(uses({ targetErrors: { near: 0 } }));
  t.ok(uses({ problems: [{ target: 'tape', access: 'write', kind: 'full' }] }));
});

t.test('a stale index reports no container of the other as missing', async (t) => {
  for (const verb of ['list', 'get', 'verify']) {
    const [rig, stale] = await twoIndexes();
    await put(rig, 'c/1.a.tar');
    fails(t, await stale.run([verb, 'c/1.a.tar']), 75, /older than cartridge A00001/);
  }
});

t.test('containers that are lost are reported with one check of the cartridges', async (t) => {
  const [rig] = await twoIndexes();
  t.strictSame(await keys(rig, 'c/1.a.tar'), []);
  rig.resetCounters();
  t.strictSame(await keys(rig, 'c/2.a.tar.age'), []);
  t.equal(rig.counters().operations, 0);
});

t.test('a listing does not wait for a cartridge that is outside', async (t) => {
  const [rig] = await twoIndexes();
  rig.remove('A00001');
  t.strictSame(await keys(rig, 'c/1.a.tar'), []);
});

t.test('a stale index erases no object of the other', async (t) => {
  const commands = [['put', 'c/9.a.tar'], ['reclaim', 'A00001'], ['reclaim', 'A00002'],
    ['label', '--force', 'A00001'], ['label', '--force', 'A00002']];
  for (const args of commands) {
    const [rig, stale] = await twoIndexes();
    const objects = new Map<string, Buffer>();
    for (const key of ['c/1.a.tar', 'c/2.a.tar']) objects.set(key, await put(rig, key, 600 * KIB));
    await stale.run(args);
    for (const [key, data] of objects) await reads(t, rig, key, data);
  }
});

t.test('an object that the other index has moved is not missing', async (t) => {
  const [rig, other] = await twoIndexes();
  const data = await put(rig, 'c/1.a.tar');
  await ok(other, ['scan']);
  await ok(other, ['reclaim', 'A00001']);
  fails(t, await rig.run(['get', 'c/1.a.tar']), 77, /labelled again; the index may be stale/);
  await reads(t, other, 'c/1.a.tar', data);
});

t.test('a marker that is corrupt on tape is found, and the advice repairs it', async (t) => {
  const [rig] = await twoIndexes();
  const [name, file] = await place(rig, MARKER);
  rig.change((s) => s.badFiles.push(`${name}:${file}`));
  // An export that has ended is no reason to skip the cartridge.
  rig.remove(name);
  await ok(rig, ['export', name]);
  rig.insert(name);
  fails(t, await rig.run(['verify', MARKER]), 66, /run scoutfs tape scan.* A00001/);
  await rig.run(['scan', name]);
  await t.resolves(ok(rig, ['verify', MARKER]));
});
