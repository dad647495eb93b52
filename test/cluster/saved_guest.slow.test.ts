/**
 * A hypervisor saves a host of a cluster, and its fence agent reports it as off. The host resumes
 * later, with the clocks and timers that it had, and without a network.
 * Source: docs/reference/fencing.md.
 */
import t from 'tap';
import { BLOCK_SM_SIZE, QUORUM_BLKNO, ROOT_INO, SUPER_BLKNO } from '../../host/core/constants.js';
import type { Clock, TimerHandle } from '../../host/env/clock.js';
import type { LocalMounts } from '../../host/env/os/local_mounts.js';
import { SimMount, simVolume } from '../lib/simmount.js';
import type { SimVolumeOptions } from '../lib/simmount.js';
import type { SimHost, SimProcess } from '../lib/simworld.js';
import { installMemoryPool, releaseMemories } from './memory.js';
import { ClusterWorld, HostClock } from './world.js';

const SAVED_MS = 60_000;

installMemoryPool();
t.afterEach(releaseMemories);

/** A timer is due by the guest's clock, however long the guest was saved. */
class GuestClock extends HostClock {
  override after(delayMs: number, fn: () => void): TimerHandle {
    const dueMs = this.monotonicMs() + delayMs;
    const fire = (): void => {
      const leftMs = dueMs - this.monotonicMs();
      if (leftMs > 1) timer = super.after(leftMs, fire);
      else fn();
    };
    let timer = super.after(delayMs, fire);
    return { cancel: () => { timer.cancel(); } };
  }
}

class Hypervisor extends ClusterWorld {
  override clockOf(p: SimProcess): Clock {
    return new GuestClock(this, p, this.gateOf(p));
  }

  override localMountsOf(p: SimProcess): LocalMounts {
    return { ...super.localMountsOf(p), stateOf: () => 'gone' };
  }

  async saveAndResume(guest: SimProcess, others: readonly SimHost[]): Promise<void> {
    const { addr } = guest.host;
    this.gateOf(guest).close();
    for (const other of others) {
      this.wire.block(addr, other.addr);
      this.wire.block(other.addr, addr);
    }
    await this.clock.advance(SAVED_MS);

    this.drift(addr).monoMs -= SAVED_MS;
    this.drift(addr).wallMs -= SAVED_MS;
    this.gateOf(guest).open();
  }
}

/** The guest has just completed an fsync, and has changed the file again. */
async function resumed(role: string, options: SimVolumeOptions) {
  const world = new Hypervisor(1);
  const volume = await simVolume(world, { slots: 3, ...options });
  const members = await world.run(Promise.all([0, 1, 2].map((slotNr) =>
    SimMount.start(world.host(slotNr + 1), volume, { slotNr }))));
  // The guest's kernel is saved too, so its connection must not time out meanwhile.
  const guest = role === 'leader' ? members.find((m) => m.client.member?.isLeader === true)
    : await world.run(SimMount.start(world.host(4), volume,
      { slotNr: null, options: `tcp_keepalive_timeout_ms=${10 * SAVED_MS}` }));
  if (guest === undefined) throw new Error('no leader');
  await world.clock.advance(2000);

  const { ino } = await world.run(guest.kernel.create(ROOT_INO, 'file'));
  await world.run(guest.kernel.fsync(ino));
  await world.run(guest.kernel.write(ino, 0, Buffer.from('late')));
  // The manual exempts the first 0.1 s of this mode.
  if (options.logsData === true) await world.clock.advance(100);

  const others = members.filter((m) => m !== guest).map((m) => m.process.host);
  await world.saveAndResume(guest.process, others);
  return { world, guest, ino };
}

for (const role of ['leader', 'client']) {
  for (const options of [{}, { syncLog: true }, { syncLog: true, logsData: true }]) {
    t.test(`a resumed ${role} completes no fsync: ${JSON.stringify(options)}`, async (t) => {
      const { world, guest, ino } = await resumed(role, options);
      let hasCommitted = false;
      world.onWrite = (p, _, { offset }) => {
        hasCommitted ||= p.host === guest.process.host && offset === SUPER_BLKNO * BLOCK_SM_SIZE;
      };

      await t.rejects(world.clock.until(guest.kernel.fsync(ino), 5000));
      t.notOk(hasCommitted, 'the super block is not overwritten');
    });
  }

  t.test(`a resumed ${role} stops within about a second`, async (t) => {
    const { world, guest } = await resumed(role, {});
    await world.clock.advance(1100);
    t.match(guest.broken, { message: /has been fenced/ });
  });
}

t.test('a resumed leader completes no commit although a quorum block is corrupt', async (t) => {
  const world = new Hypervisor(1);
  const volume = await simVolume(world, { slots: 5 });
  const members = await world.run(Promise.all([0, 1, 2, 3].map((slotNr) =>
    SimMount.start(world.host(slotNr + 1), volume, { slotNr }))));
  const guest = members.find((m) => m.client.member?.isLeader === true);
  if (guest === undefined) throw new Error('no leader');
  volume.meta.writeSync((QUORUM_BLKNO + 4) * BLOCK_SM_SIZE, new Uint8Array(BLOCK_SM_SIZE));
  await world.clock.advance(2500);

  const { ino } = await world.run(guest.kernel.create(ROOT_INO, 'file'));
  const others = members.filter((m) => m !== guest).map((m) => m.process.host);
  await world.saveAndResume(guest.process, others);
  await t.rejects(world.clock.until(guest.kernel.fsync(ino), 5000));
});

t.test('a client that was saved just after mounting stops too', async (t) => {
  const world = new Hypervisor(1);
  const volume = await simVolume(world, { slots: 1 });
  await world.run(SimMount.start(world.host(1), volume, { slotNr: 0 }));
  const guest = await world.run(SimMount.start(world.host(2), volume,
    { slotNr: null, options: `tcp_keepalive_timeout_ms=${10 * SAVED_MS}` }));

  await world.saveAndResume(guest.process, [world.host(1)]);
  await world.clock.advance(1100);
  t.match(guest.broken, { message: /has been fenced/ });
});
