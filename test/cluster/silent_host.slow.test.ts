/**
 * A standby with an ID of its own never replaces a silent mount by itself, and a host that has
 * rebooted always does. Source: docs/reference/fencing.md, "Two hosts with one address".
 */
import t from 'tap';
import { confirmSilentHost } from '../../host/admin/confirm_off/silent_host.js';
import { BLOCK_SM_SIZE, QUORUM_BLKNO } from '../../host/core/constants.js';
import { PROBE_OFFSET } from '../../host/disk/probe_block.js';
import { readOfflineSuper } from '../../host/disk/super.js';
import { hostIdOf } from '../../host/env/os/host_id.js';
import { eraseHostTag, readQuorumBlock } from '../../host/server/quorum/quorum_block.js';
import { needsAdministrator } from '../../host/super/refusal.js';
import { asScoutfsError } from '../../host/observe/errors.js';
import type { SimMountOptions, SimVolumeOptions } from '../lib/simmount.js';
import { simRestart } from '../lib/simrestart.js';
import { installMemoryPool, releaseMemories } from './memory.js';
import { TwinHosts } from './shared_address.js';

const PAUSED = { errno: 'EBUSY', message: /only be paused.* scoutfs fenced --confirm-off meta/ };

installMemoryPool();
t.afterEach(releaseMemories);

/** Host 1 has the volume mounted, with one file. */
async function mounted(volume: SimVolumeOptions = {}, id: string | null = 'one',
  options: SimMountOptions = {}) {
  const hosts = await TwinHosts.make(1, volume);
  const { world } = hosts;
  world.hostIds.set(1, id).set(2, 'two');
  const first = await world.run(hosts.mount(1, options));
  await world.run(hosts.writeFile(first));

  const confirmOn = (nr: number, agree = (): Promise<void> => Promise.resolve()): Promise<void> => {
    const { env } = world.host(nr).start('confirm-off');
    return world.run(env.openDevice(hosts.volume.meta.path)
      .then((meta) => confirmSilentHost({ env, out: () => undefined, agree }, meta)));
  };
  return { hosts, world, first, confirmOn };
}

t.test('a standby does not replace a paused host, and writes only its probe', async (t) => {
  for (const [slots, options] of [[1, {}], [1, { options: 'ro' }], [2, { slotNr: 1 }]] as const) {
    const { hosts, world, first } = await mounted({ slots });
    hosts.pause(1);
    await world.clock.advance(100);
    const offsets = new Set<number>();
    world.onWrite = (_, __, { offset }) => { offsets.add(offset); };

    const refusal = await world.run(hosts.mount(2, options)).catch((e: unknown) => e);
    t.match(refusal, PAUSED, JSON.stringify(options));
    t.ok(needsAdministrator(asScoutfsError(refusal)), 'it is not retried');
    t.strictSame([...offsets], [PROBE_OFFSET]);

    hosts.resume(1);
    await world.run(hosts.writeFile(first));
    t.strictSame(await hosts.finish(), []);
  }
});

t.test('a standby mounts after a confirmation, which needs a silent host', async (t) => {
  const { hosts, world, confirmOn } = await mounted();
  await t.rejects(confirmOn(2), /is not off/);

  await hosts.reboot(1);
  await t.rejects(confirmOn(2, () => Promise.reject(new Error('declined'))), /declined/);
  await t.rejects(world.run(hosts.mount(2)), PAUSED);

  await confirmOn(2);
  await t.rejects(world.run(hosts.mount(1)), PAUSED, 'it holds for this host only');
  const second = await world.run(hosts.mount(2));
  await world.run(hosts.writeFile(second));

  await world.run(second.unmount());
  t.strictSame(await hosts.finish(), [], 'any host mounts after a clean unmount');
});

t.test('a host mounts by itself after a crash, whatever the last mount has recorded', async (t) => {
  for (const [what, id, isOld] of [
    ['its own tag', 'one', false],
    ['no tag, as from release 0.7.0', null, false],
    ['the stale tag that upstream\'s module leaves', 'other', true],
  ] as const) {
    const { hosts, world } = await mounted({}, id, { isOld });
    world.hostIds.set(1, 'one');
    t.strictSame(await hosts.finish(), [], what);
  }
});

t.test('a restart protects a mount that release 0.7.0 has started', async (t) => {
  const { hosts, world, first } = await mounted({}, null);
  world.hostIds.set(1, 'one');
  await world.run(simRestart(first, {}));

  hosts.pause(1);
  await t.rejects(world.run(hosts.mount(2)), PAUSED);
  t.strictSame(await hosts.finish(), []);
});

t.test('the tag occupies only padding', async (t) => {
  const { hosts, world } = await mounted();
  const { meta } = hosts.volume;
  const { fsid } = (await world.run(readOfflineSuper(meta))).sb.hdr;
  const { hostTag, events } = await world.run(readQuorumBlock(meta, 0, fsid));
  const tagged = new Uint8Array(BLOCK_SM_SIZE);
  meta.readSync(QUORUM_BLKNO * BLOCK_SM_SIZE, tagged);

  // format.md 6.2: the events start at 40, an event's time at 24, and its padding at 12.
  t.equal(Buffer.from(tagged).readUInt32LE(40 + 24 + 12), hostTag);
  eraseHostTag(tagged);
  meta.writeSync(QUORUM_BLKNO * BLOCK_SM_SIZE, tagged);
  const erased = await world.run(readQuorumBlock(meta, 0, fsid));
  t.strictSame([erased.hostTag, erased.events], [undefined, events]);
});

t.test('a host ID uses whatever identifies the host', async (t) => {
  const idOf = (machineId: string, uuid: string, name: string): string => hostIdOf({
    read: (path) => path.endsWith('machine-id') ? machineId : path.endsWith('uuid') ? uuid : name,
  });
  const [a, b] = ['a1'.repeat(16), 'b2'.repeat(16)];

  t.not(idOf(a, a, 'node'), idOf(a, b, 'node'), 'a copied disk');
  t.not(idOf(a, a, 'node'), idOf(b, a, 'node'), 'boards with one UUID');
  t.equal(idOf(a, b, 'node'), idOf(`${a}\n`, b.toUpperCase(), 'renamed'));
  t.equal(idOf('', a, 'container1'), idOf('uninitialized', a, 'container2'));
  t.not(idOf('', '0'.repeat(32), 'node1'), idOf('', '0'.repeat(32), 'node2'), 'without any ID');
});
