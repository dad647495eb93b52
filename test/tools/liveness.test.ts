/**
 * Which devices count as used by another host, and how long it takes to decide, in simulated time.
 */
import t from 'tap';
import { QUORUM_EVENT_BEGIN, QUORUM_EVENT_END } from '../../host/core/format.js';
import { newBlock } from '../../host/disk/block.js';
import { PROBE_OFFSET, probeBlock, replyToProbes } from '../../host/disk/probe_block.js';
import { writeSuper } from '../../host/disk/super.js';
import { realRandom as random } from '../../host/env/random.js';
import { markRid } from '../../host/net/rid_mark.js';
import { asScoutfsError } from '../../host/observe/errors.js';
import { OwnQuorumBlock } from '../../host/server/quorum/own_block.js';
import { checkNoLiveMount } from '../../host/tools/liveness.js';
import { mkfs } from '../../host/tools/mkfs.js';
import { MemDevice } from '../lib/memdevice.js';
import { SimClock } from '../lib/simclock.js';

const OURS = markRid(1n << 60n);
const UPSTREAM = OURS + 1n;
const clock = new SimClock();

const blank = (name = 'blank'): MemDevice => new MemDevice(name, 2 ** 30);

function copyOf(dev: MemDevice): MemDevice {
  const copy = blank('copy');
  for (const [nr, unit] of dev.units) copy.units.set(nr, unit);
  return copy;
}

/** A volume that records a member. */
async function volume(rid = OURS, isBlockDevice = false): Promise<{
  meta: MemDevice; data: MemDevice; unmount: () => Promise<void>; commit: () => void;
}> {
  const [meta, data] = [blank('meta'), blank('data')];
  for (const dev of [meta, data]) {
    Object.assign(dev, { isBlockDevice });
    dev.writeSync(PROBE_OFFSET, newBlock('small').fill(7));
  }
  const sb = await mkfs(meta, data,
    { slots: [{ nr: 0, addr: 0x7f000001, port: 1 }], allowSmallSize: true },
    { clock, random, remark: () => undefined });
  const block = new OwnQuorumBlock(meta, sb.hdr.fsid, rid, 0);
  await block.record(QUORUM_EVENT_BEGIN, 1, clock.now());
  return { meta, data, unmount: () => block.record(QUORUM_EVENT_END, 1, clock.now()),
    commit: () => void writeSuper(meta, newBlock('small'), { ...sb, seq: sb.seq + 1 }) };
}

async function verdict(...devices: MemDevice[]): Promise<string> {
  const startMs = clock.monotonicMs();
  return clock.until(checkNoLiveMount(devices, { clock, random }, () => undefined).then(
    () => `unused after ${(clock.monotonicMs() - startMs) / 1000} s`,
    (e: unknown) => asScoutfsError(e).message));
}

const contents = (...devices: MemDevice[]): Buffer =>
  Buffer.concat(devices.flatMap((dev) => [...dev.units.values()]));

void t.test('an idle mount is detected through either device, but not a copy', async (t) => {
  const [{ meta, data }, other] = [await volume(), await volume()];
  await other.unmount();
  for (const dev of [meta, data]) t.teardown(replyToProbes(clock, dev, () => true));
  const before = contents(meta, data);
  t.match(await verdict(meta, data), /in use by another host/);
  t.match(await verdict(data, meta), /in use by another host/);
  t.match(await verdict(blank(), meta), /^meta: in use/);
  for (const first of [blank(), other.meta, copyOf(meta)]) {
    t.match(await verdict(first, data), /^data: in use/);
  }
  t.equal(await verdict(copyOf(meta), copyOf(data)), 'unused after 3 s');
  t.ok(contents(meta, data).equals(before), 'the devices are unchanged');
});

void t.test('a mount that ignores probes is detected by its next commit', async (t) => {
  for (const [{ meta, data, commit }, waitSecs] of [
    [await volume(UPSTREAM), 24], [await volume(UPSTREAM, true), 24],
    [await volume(OURS, true), 12],
  ] as const) {
    clock.after(waitSecs * 1000 - 1500, commit);
    t.match(await verdict(meta, data), /^meta: in use/);
    t.equal(await verdict(meta, data), `unused after ${waitSecs} s`, 'it has crashed');
  }
});

void t.test('empty devices and unmounted volumes need no wait', async (t) => {
  const { meta, data, unmount } = await volume(OURS, true);
  await unmount();
  for (const devices of [[blank(), blank()], [meta, data], [data, meta], [meta, blank()]]) {
    t.equal(await verdict(...devices), 'unused after 0 s');
  }
});

void t.test('a mount replies after a device error, but not once it is aborted', async (t) => {
  const { data } = await volume();
  let mayWrite = true;
  t.teardown(replyToProbes(clock, data, () => mayWrite));
  data.writeSync(PROBE_OFFSET, probeBlock(1n));
  data.failWrites = true;
  await clock.advance(5000);
  data.failWrites = false;
  t.match(await verdict(data), /in use/);
  mayWrite = false;
  data.writeSync(PROBE_OFFSET, probeBlock(1n));
  t.equal(await verdict(data), 'unused after 3 s', 'the probe of a killed command is no activity');
});
