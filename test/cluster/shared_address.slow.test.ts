/**
 * Two hosts with the same addresses (shared_address.ts): scripted cases, random seeds, and
 * mutations that the cases must detect.
 */
import t from 'tap';
import {
  BLOCK_SM_SIZE, QUORUM_BLKNO, QUORUM_EVENT_BEGIN, QUORUM_EVENT_ELECT, QUORUM_EVENT_FENCE, ROOT_INO,
} from '../../host/core/constants.js';
import { newBlock } from '../../host/disk/block.js';
import { MountProbe } from '../../host/disk/mount_probe.js';
import { PROBE_OFFSET, probeBlock } from '../../host/disk/probe_block.js';
import { readOfflineSuper, writeSuper } from '../../host/disk/super.js';
import { LogMergeWorker } from '../../host/mount/log_merge.js';
import { OwnQuorumBlock } from '../../host/server/quorum/own_block.js';
import { WriteLease } from '../../host/server/quorum/write_lease.js';
import { MergeThread } from '../../host/super/merge_thread.js';
import { changeQuorumConfig } from '../../host/tools/change_quorum_config.js';
import { nightly } from '../lib/mounted.js';
import { SEEDED, seedRange } from '../lib/seeds.js';
import { SimMount, type SimVolumeOptions } from '../lib/simmount.js';
import { installMemoryPool, releaseMemories } from './memory.js';
import { nothing, patch } from './mutation_kit.js';
import { TwinHosts, runSeed } from './shared_address.js';

const SEEDS = seedRange(nightly() ? 500 : 10);
const IN_USE = { errno: 'EBUSY', message: /in use by another host/ };
const CLAIM_MS = 120;
const SLOT_OFFSET = QUORUM_BLKNO * BLOCK_SM_SIZE;

installMemoryPool();
t.afterEach(releaseMemories);

/** Host 1 has the volume mounted, with one file. */
async function mounted(options: SimVolumeOptions = {}) {
  const hosts = await TwinHosts.make(1, options);
  const { world } = hosts;
  const first = await world.run(hosts.mount(1));
  await world.run(hosts.writeFile(first));
  return { hosts, world, first };
}

async function takeOver(hosts: TwinHosts, slotNr = 0): Promise<SimMount> {
  hosts.pause(1);
  const second = await hosts.world.run(hosts.mount(2, { slotNr }));
  await hosts.world.run(hosts.writeFile(second));
  return second;
}

/** Host 1 is replaced while it has uncommitted changes, and then tries to write. */
async function resumeAfterTakeover(options: SimVolumeOptions, slotNr = 0): Promise<string[]> {
  const { hosts, world, first } = await mounted(options);
  const slotless = await world.run(hosts.mount(1, { slotNr: null }));
  await world.run(hosts.writeFile(slotless, false));
  const second = await takeOver(hosts, slotNr);

  hosts.resume(1);
  for (const mount of [slotless, first]) hosts.writeFile(mount).catch(nothing);
  await world.clock.advance(3000);
  if (first.broken === null || slotless.broken === null) hosts.violated('a mount was not aborted');

  await world.run(hosts.writeFile(second));
  return hosts.finish();
}

/** Host 1 is replaced during a merge, with a lease that an earlier merge has obtained. */
async function resumeMergeAfterTakeover(): Promise<string[]> {
  const { hosts, world, first } = await mounted();
  let merges = 0;
  const restore = patch(LogMergeWorker, 'run', (real) => function paused(...args: unknown[]) {
    if (++merges === 2) hosts.pause(1);
    return real.apply(this, args);
  });
  for (let n = 0; n < 100 && merges < 2; n++) {
    first.client.member?.armTrigger('log_merge_force_finalize_ours', true);
    hosts.writeFile(first).catch(nothing);
    await world.clock.advance(1000);
  }
  restore();
  if (merges < 2) hosts.violated('no merge was interrupted');
  await takeOver(hosts);

  // The thread is ahead of the mount, which would otherwise stop it first.
  const { meta } = hosts.volume;
  const readFor = meta.readFor.bind(meta);
  meta.readFor = async (user, offset, buf) => {
    if (user === first.process) await world.clock.sleep(200);
    return readFor(user, offset, buf);
  };
  hosts.resume(1);
  await world.clock.advance(3000);
  return hosts.finish();
}

/** Both hosts find the slot free, but the BEGIN of host 2 takes `delayMs` to arrive. */
async function startWithLateBegin(delayMs: number): Promise<string[]> {
  const hosts = await TwinHosts.make(1);
  const { world, volume: { meta } } = hosts;
  const writeFor = meta.writeFor.bind(meta);
  const serve = async (nr: number): Promise<void> => {
    const mount = await hosts.mount(nr);
    for (;;) {
      await hosts.writeFile(mount, false);
      await mount.process.env.clock.sleep(50);
    }
  };
  meta.writeFor = async (user, offset, ...parts) => {
    if (offset === SLOT_OFFSET) {
      meta.writeFor = writeFor;
      serve(1).catch(nothing);
      await world.clock.sleep(delayMs);
    }
    return writeFor(user, offset, ...parts);
  };

  // The server of host 2 writes long before its mount does.
  let secondWrites = 0;
  meta.begun = ({ kind, user, bytes }) => {
    if (kind === 'write' && bytes.length > BLOCK_SM_SIZE && user.includes('@2')) {
      secondWrites += 1;
      if (hosts.isServing(1)) hosts.violated('two servers write');
    }
  };
  serve(2).catch(nothing);
  await world.clock.advance(10_000);
  meta.begun = null;
  if (secondWrites === 0) hosts.violated('the last writer has not got the slot');

  if (hosts.isServing(1)) hosts.violated('both hosts are mounted');
  // Only a BEGIN that outlasts the claim of host 1 can displace its running mount.
  if (delayMs > CLAIM_MS) hosts.mayBeReplaced(1);
  return hosts.finish();
}

/**
 * Host 1 leads like upstream's module during write-back: it answers no probe, and rewrites the
 * super block late and with the same seq.
 * @param events what the member of a second slot records meanwhile, in a later term
 */
async function mountBesideBusyModule(events: readonly number[]): Promise<string> {
  const hosts = await TwinHosts.make(1, { slots: events.length === 0 ? 1 : 2 });
  const { world, volume: { meta } } = hosts;
  await world.run(hosts.mount(1, { isOld: true }));
  hosts.pause(1);
  const { sb } = await world.run(readOfflineSuper(meta));

  let outcome = 'waiting';
  world.onWrite = (_, device, { offset }) => {
    if (device === 'meta' && offset === SLOT_OFFSET) outcome = 'took the slot';
  };
  hosts.mount(2).catch((e: unknown) => { outcome = String(e); });
  await world.clock.advance(20_000);

  sb.hdr.seq += 1n;
  await world.run(writeSuper(meta, newBlock('small'), sb));
  const other = new OwnQuorumBlock(meta, sb.hdr.fsid, 1n, 1);
  for (const event of events) await world.run(other.record(event, 9, world.clock.now()));
  await world.clock.advance(8000);
  return outcome;
}

t.test('a second host is refused, and writes only its probe', async (t) => {
  for (const [slots, options] of [
    [1, {}], [1, { options: 'ro' }], [1, { slotNr: null }], [2, { slotNr: 1 }],
  ] as const) {
    const { hosts, world, first } = await mounted({ slots });
    // An idle volume stops committing.
    await world.clock.advance(400_000);
    const offsets = new Set<number>();
    hosts.volume.meta.begun = ({ kind, offset }) => { if (kind === 'write') offsets.add(offset); };

    await t.rejects(world.run(hosts.mount(2, options)), IN_USE, JSON.stringify(options));
    t.strictSame([...offsets], [PROBE_OFFSET]);
    await world.run(hosts.writeFile(first));
    t.strictSame(await hosts.finish(), []);
  }
});

t.test('a mount without a slot keeps the volume after its leader has died', async (t) => {
  const { hosts, world, first } = await mounted();
  const slotless = await world.run(hosts.mount(1, { slotNr: null }));
  first.crash();
  await t.rejects(world.run(hosts.mount(2)), IN_USE);

  await world.run(hosts.mount(1));
  await world.run(hosts.writeFile(slotless));
  t.strictSame(await hosts.finish(), []);
});

t.test('a mount that answers no question is recognized by what it writes', async (t) => {
  const old = await mounted();
  old.hosts.pause(1);
  const erase = (): void => {
    old.hosts.volume.meta.writeSync(PROBE_OFFSET, new Uint8Array(BLOCK_SM_SIZE));
    old.world.clock.after(1000, erase);
  };
  erase();
  await t.rejects(old.world.run(old.hosts.mount(2)), IN_USE, '0.4.0 zeroes the probe');

  const hosts = await TwinHosts.make(1);
  await hosts.world.run(hosts.mount(1, { isOld: true }));
  hosts.volume.meta.faults = ({ kind, user, offset }) =>
    kind === 'write' && offset === PROBE_OFFSET && user.includes('@1') ? 'ignore' : 'do';
  await t.rejects(hosts.world.run(hosts.mount(2)), IN_USE, 'upstream commits every 10 s');
});

t.test('a leader that rewrites the super block is alive, whatever its seq', async (t) => {
  const elected = [QUORUM_EVENT_BEGIN, QUORUM_EVENT_ELECT];
  t.match(await mountBesideBusyModule([]), IN_USE.message);
  t.match(await mountBesideBusyModule(elected), IN_USE.message, 'while it awaits fencing');
  t.equal(await mountBesideBusyModule([...elected, QUORUM_EVENT_FENCE]), 'took the slot',
    'unless the writer is its successor');
});

t.test('only a mount after a reboot waits', async (t) => {
  const { hosts, world, first } = await mounted();
  await world.run(first.unmount());
  await t.resolves(world.clock.until(hosts.mount(2), 500), 'after a clean unmount, on any host');
  await hosts.kill(2);
  await t.resolves(world.clock.until(hosts.mount(2), 500), 'after a crash of the daemon');
  await hosts.reboot(2);
  await t.resolves(world.clock.until(hosts.mount(2), 11_000), 'after a reboot');
  t.strictSame(await hosts.finish(), []);
});

t.test('a paused host continues if it was not replaced', async (t) => {
  const { hosts, world, first } = await mounted();
  hosts.pause(1);
  await world.clock.advance(600_000);
  hosts.resume(1);
  await world.run(hosts.writeFile(first));
  t.equal(first.broken, null);
  t.strictSame(await hosts.finish(), []);
});

t.test('a replaced host stops when it resumes', async (t) => {
  t.strictSame(await resumeAfterTakeover({}), []);
  t.strictSame(await resumeAfterTakeover({ syncLog: true }), [], 'with the sync log');
  t.strictSame(await resumeAfterTakeover({ slots: 2 }, 1), [], 'by the leader of another slot');
});

t.test('a replaced host with stopped clocks completes no fsync', async (t) => {
  for (const options of [{}, { syncLog: true }, { syncLog: true, logsData: true }]) {
    const { hosts, world, first } = await mounted(options);
    const { ino } = await world.run(first.kernel.create(ROOT_INO, 'late'));
    // docs/reference/fencing.md exempts the first 0.1 s of this mode.
    if (options.logsData === true) await world.clock.advance(100);
    const pausedMs = world.nowMs;
    await takeOver(hosts);

    // Its timers have stood still too.
    const restore = patch(WriteLease, 'start', (real) => function late() {
      world.clock.after(900, () => { real.call(this); });
    });
    const drift = world.drift(world.host(1).addr);
    drift.monoMs -= world.nowMs - pausedMs;
    drift.wallMs -= world.nowMs - pausedMs;
    hosts.resume(1);
    const outcome = first.kernel.fsync(ino).then(() => 'succeeded', () => 'failed');
    t.equal(await world.run(outcome), 'failed');
    restore();
  }
});

t.test('a replaced server that cannot read its quorum block does not commit', async (t) => {
  const { hosts, world, first } = await mounted();
  const { meta } = hosts.volume;
  meta.begun = ({ kind }) => {
    if (kind !== 'flush') return;
    meta.begun = null;
    hosts.pause(1);
  };
  hosts.writeFile(first).catch(nothing);
  await world.clock.advance(100);
  await takeOver(hosts);

  meta.faults = ({ kind, user, offset }) =>
    kind === 'read' && offset === SLOT_OFFSET && user.includes('@1') ? 'fail' : 'do';
  const readFor = meta.readFor.bind(meta);
  // The server's thread is ahead of the mount's.
  meta.readFor = async (user, offset, buf) => {
    if (user === first.process) await world.clock.sleep(200);
    return readFor(user, offset, buf);
  };
  hosts.resume(1);
  await world.clock.advance(20_000);
  meta.faults = null;
  t.strictSame(await hosts.finish(), []);
});

t.test('a corrupt block in the new slot does not shorten the wait for a leader', async (t) => {
  const { hosts, world, first } = await mounted({ slots: 2 });
  await world.clock.advance(30_000);
  hosts.volume.meta.writeSync(SLOT_OFFSET + BLOCK_SM_SIZE, new Uint8Array(BLOCK_SM_SIZE));
  hosts.pause(1);
  const second = hosts.mount(2, { slotNr: 1 });
  await world.clock.advance(6500);
  hosts.resume(1);

  await t.rejects(world.run(second), /not fenced/);
  t.equal(first.broken, null);
});

t.test('a leader continues after its successor has died while starting', async (t) => {
  const { hosts, world, first } = await mounted({ slots: 2 });
  await world.clock.advance(30_000);
  hosts.pause(1);
  hosts.mount(2, { slotNr: 1 }).catch(nothing);
  while (!world.notes.some((note) => note.includes('host 2: server: starting'))) {
    await world.clock.advance(100);
  }
  await hosts.kill(2);

  hosts.resume(1);
  await t.resolves(world.clock.until(hosts.writeFile(first), 30_000));
  t.strictSame(await hosts.finish(), []);
});

t.test('of two unconnected hosts in two slots, one mounts when the other gives up', async (t) => {
  const hosts = await TwinHosts.make(1, { slots: 2 });
  const { world } = hosts;
  const first = hosts.mount(1);
  hosts.mount(2, { slotNr: 1 }).catch(nothing);
  await world.clock.advance(60_000);
  t.notOk(hosts.isServing(1) && hosts.isServing(2));

  await hosts.kill(2);
  await t.resolves(world.clock.until(first, 15_000));
  t.strictSame(await hosts.finish(), []);
});

t.test('the merge thread of a replaced host writes nothing', async (t) => {
  t.strictSame(await resumeMergeAfterTakeover(), []);

  const restore = patch(MergeThread, 'shareLease', () => (thread: { post(m: unknown): void }) => {
    thread.post({ what: 'lease', remainingMs: Infinity });
  });
  t.match(await resumeMergeAfterTakeover(), [/writes after its replacement/], 'unless unleased');
  restore();
});

t.test('a mount without a slot that resumes during a takeover does not block it', async (t) => {
  const { hosts, world } = await mounted();
  const slotless = await world.run(hosts.mount(1, { slotNr: null }));
  hosts.pause(1);
  const second = hosts.mount(2);
  await world.clock.advance(20_000);
  hosts.resume(1);

  await world.run(hosts.writeFile(await world.run(second)));
  await t.rejects(world.run(hosts.writeFile(slotless)));
  t.strictSame(await hosts.finish(), []);
});

t.test('bad sectors stop neither writes nor a takeover', async (t) => {
  const { hosts, world, first } = await mounted({ slots: 2 });
  const { meta } = hosts.volume;
  const readFor = meta.readFor.bind(meta);
  meta.readFor = async (user, offset, buf) => {
    if (offset !== SLOT_OFFSET + BLOCK_SM_SIZE) return readFor(user, offset, buf);
    await world.clock.sleep(30_000);
    throw new Error('medium error');
  };
  await world.clock.advance(5000);
  await t.resolves(world.clock.until(hosts.writeFile(first), 2000), 'one that fails slowly');
  meta.readFor = readFor;

  let reads = 0;
  meta.faults = ({ offset }) => offset === PROBE_OFFSET && ++reads === 5 ? 'fail' : 'do';
  t.strictSame(await hosts.finish(), [], 'an error during the probe');
});

t.test("commits do not wait for the bad sector of an absent member's block", async (t) => {
  const { hosts, world, first } = await mounted({ slots: 2 });
  const { meta } = hosts.volume;
  const readFor = meta.readFor.bind(meta);
  meta.readFor = async (user, offset, buf) => {
    if (offset !== SLOT_OFFSET + BLOCK_SM_SIZE) return readFor(user, offset, buf);
    await world.clock.sleep(400);
    throw new Error('medium error');
  };
  await world.clock.advance(5000);

  const startMs = world.clock.monotonicMs();
  await world.run(hosts.writeFile(first));
  const tookMs = world.clock.monotonicMs() - startMs;
  t.ok(tookMs < 400, `an fsync took ${tookMs} ms`);
});

t.test('a paused host stops if its slot was removed', async (t) => {
  const { hosts, world, first } = await mounted();
  hosts.pause(1);
  await world.clock.advance(5000);
  const slots = [{ nr: 1, addr: world.host(1).addr, port: 4001 }];
  await world.run(changeQuorumConfig(hosts.volume.meta, slots, false, true));

  hosts.resume(1);
  await t.rejects(world.run(hosts.writeFile(first)));
  t.match(first.broken, { message: /changed the quorum slots/ });
});

t.test('a snapshot is not mounted on the data device of its running original', async (t) => {
  const { hosts, world, first } = await mounted();
  const { meta, data } = hosts.volume;
  const snapshot = world.addDevice('snapshot', meta.sizeBytes);
  snapshot.load(meta);
  await world.run(first.unmount());
  await world.run(hosts.mount(1));

  // Another host's questions replace the first probe of the snapshot.
  const questions = probeBlock(0n, [{ rid: 1n, nonce: 1, isAnswered: false }]);
  world.clock.after(7000, () => { snapshot.writeSync(PROBE_OFFSET, questions); });
  const start = SimMount.start(world.host(2), { meta: snapshot, data }, { slotNr: 0 });
  await t.rejects(world.run(start), { errno: 'EBUSY', message: /with another metadata device/ });
  t.strictSame(await hosts.finish(), []);
});

t.test('a probe of the data device that is always displaced permits no mount', async (t) => {
  const { hosts, world } = await mounted();
  await hosts.reboot(1);
  const questions = probeBlock(0n, [{ rid: 1n, nonce: 1, isAnswered: false }]);
  const displace = (): void => {
    hosts.volume.data.writeSync(PROBE_OFFSET, questions);
    world.clock.after(1000, displace);
  };
  displace();

  await t.rejects(world.clock.until(hosts.mount(1), 200_000), /keeps probing/);
});

t.test('a paused host stops if a snapshot has taken its data device', async (t) => {
  const { hosts, world, first } = await mounted({ syncLog: true });
  const { meta, data } = hosts.volume;
  hosts.pause(1);
  const snapshot = world.addDevice('snapshot', meta.sizeBytes);
  snapshot.load(meta);
  await world.run(SimMount.start(world.host(2), { meta: snapshot, data }, { slotNr: 0 }));

  hosts.resume(1);
  await t.rejects(world.run(hosts.writeFile(first)));
  t.match(first.broken, { message: /a copy was mounted/ });
});

t.test('of two hosts that start together, one mounts', async (t) => {
  for (let seed = 1; seed <= 10; seed++) {
    const hosts = await TwinHosts.make(seed);
    const starts = await hosts.world.run(Promise.allSettled([hosts.mount(1), hosts.mount(2)]));
    t.match(starts.filter((s) => s.status === 'rejected'), { length: 1, 0: { reason: IN_USE } });
  }
  for (const delayMs of [50, 110, 400]) {
    t.strictSame(await startWithLateBegin(delayMs), [], `with a write that takes ${delayMs} ms`);
  }
});

t.test('mutations are detected', async (t) => {
  let restore = patch(WriteLease, 'patientRenewal', () => () => null);
  t.ok((await resumeAfterTakeover({})).includes('two hosts acknowledge writes'), 'no lease');
  restore();

  restore = patch(OwnQuorumBlock, 'settleClaim', (real) => function fast() {
    return real.call(this, false);
  });
  t.ok((await startWithLateBegin(400)).includes('two servers write'), 'a slow BEGIN is trusted');
  restore();

  restore = patch(MountProbe, 'staysSilent', () => () => true);
  const { hosts, world } = await mounted();
  await world.run(hosts.mount(2));
  restore();
  t.match(await hosts.finish(), [/has taken it over/], 'no probe');
});

t.test('random starts, pauses and crashes', { ...SEEDED, timeout: 3_600_000 }, async (t) => {
  const totals = new Map<string, number>();
  const run = async (seed: number): Promise<void> => {
    const { violations, counts, world } = await runSeed(seed);
    t.strictSame(violations, [], `seed ${seed}`, { trace: world.notes });
    for (const [name, n] of Object.entries(counts)) totals.set(name, (totals.get(name) ?? 0) + n);
    releaseMemories();
  };
  for (const seed of SEEDS) await run(seed);
  if (SEEDS.length < 10) return;

  // Only one seed in four has a takeover, and any change of timing selects other seeds.
  for (let extra = 1; extra <= 30 && [...totals.values()].includes(0); extra++) {
    await run(Math.max(...SEEDS) + extra);
  }
  for (const [name, n] of totals) t.ok(n > 0, `${n} ${name}`);
});
