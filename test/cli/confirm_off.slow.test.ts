/**
 * The guards of `fenced --confirm-off` and of the fencing daemon against a host that is not off.
 * The volumes are image files whose slot 1 has an unfenced leader. The test plays this host's
 * mounts, with plain files as their control trees, and no connection is made.
 * mounted/confirm_off.test.ts has a real cluster.
 */
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import * as fs from 'node:fs';
import { basename, dirname, join } from 'node:path';
import t from 'tap';
import type { Test } from 'tap';
import { confirmOff } from '../../host/admin/confirm_off/confirm.js';
import { findLifeSigns } from '../../host/admin/confirm_off/life_signs.js';
import { verifyOff } from '../../host/admin/confirm_off/verify_off.js';
import { answeringMounts } from '../../host/admin/fencing/records.js';
import * as F from '../../host/core/format.js';
import { replyToProbes } from '../../host/disk/probe_block.js';
import { readOfflineSuper } from '../../host/disk/super.js';
import { realEnv } from '../../host/env/env.js';
import { parseIpv4 } from '../../host/env/net.js';
import type { MountInfo } from '../../host/env/os/rundir.js';
import { controlDirOf, createRunDir, listMounts } from '../../host/env/os/rundir.js';
import { errnoError } from '../../host/observe/errors.js';
import { slotRid } from '../../host/server/fence.js';
import { encodeQuorumBlock, quorumEvent, readQuorumBlock } from
  '../../host/server/quorum/quorum_block.js';
import { hex16 } from '../../host/util/text.js';
import { scoutfs } from '../lib/cli.js';
import { programPath, tempDir } from '../lib/shared.js';
import { until } from '../lib/until.js';

/** The real command connects to no address of this host. */
const HOST = '127.0.0.1';
const RID = 0x77n;
const blockOffset = (slot: number): number => (F.QUORUM_BLKNO + slot) * F.BLOCK_SM_SIZE;

const temp = tempDir('confirm-off');
// The clock's timers do not keep a process alive.
const keepAlive = setInterval(() => undefined, 1000);
t.teardown(() => {
  clearInterval(keepAlive);
  temp.remove();
});

function newHost(): void {
  process.env['SCOUTFS_RUN_DIR'] = fs.mkdtempSync(join(temp.dir, 'run'));
}

async function mountVolume(t: Test, rid = RID) {
  const dir = fs.mkdtempSync(join(temp.dir, 'volume'));
  const meta = join(dir, 'meta');
  const data = join(dir, 'data');
  for (const path of [meta, data]) {
    fs.writeFileSync(path, '');
    fs.truncateSync(path, 2 ** 30);
  }
  const made =
    await scoutfs(dir, 'mkfs', '-A', '-Q', '0,127.0.0.2,1000', '-Q', `1,${HOST},1000`, meta, data);
  if (made.status !== 0) throw new Error(made.stderr);

  const device = await realEnv.openDevice(meta, {});
  const { fsid } = (await readOfflineSuper(device)).sb.hdr;
  let isAlive = false;
  const stop = replyToProbes(realEnv.clock, device, () => true, () => (isAlive ? rid : null));
  t.teardown(async () => {
    stop();
    await device.close();
  });

  const record = async (slot: number, kind: number, by: bigint, term: number): Promise<void> => {
    const block = await readQuorumBlock(device, slot, fsid);
    block.writeNr += 1;
    Object.assign(quorumEvent(block, kind), { rid: by, term, writeNr: block.writeNr });
    await device.write(blockOffset(slot), encodeQuorumBlock(block));
  };
  await record(1, F.QUORUM_EVENT_BEGIN, rid, 0);
  await record(1, F.QUORUM_EVENT_ELECT, rid, 1);

  const recordDir = createRunDir(
    { fsid, rid: 1n, mountPoint: dir, dataDevice: data, metaDevice: meta, quorumSlotNr: 0 });
  const control = controlDirOf(basename(recordDir));
  const show = (name: string, text: string): void => {
    fs.mkdirSync(dirname(join(control, name)), { recursive: true });
    fs.writeFileSync(join(control, name), text);
  };
  show('debug/members', '');
  show('debug/pending', 'server secs_since 40.0 no server\n');

  return {
    meta, control, record, show,
    resume: () => { isAlive = true; },
    corrupt: () => device.write(blockOffset(1), new Uint8Array(F.BLOCK_SM_SIZE).fill(1)),
    request(of = rid): () => boolean {
      for (const [name, text] of Object.entries(
        { rid: hex16(of), ipv4_addr: HOST, error: '0', fenced: '0' })) {
        show(`fence/${hex16(of)}/${name}`, text);
      }
      return () => fs.readFileSync(join(control, 'fence', hex16(of), 'fenced'), 'utf8') === '1';
    },
  };
}

/** `isWaiting` resolves once the command polls for requests. */
function confirm(isForced: boolean, agree = (): Promise<void> => Promise.resolve()) {
  const lines: string[] = [];
  const net = { ...realEnv.net, isLocal: () => false,
    connect: () => Promise.reject(errnoError('ETIMEDOUT', 'no reply')) };
  const io = { env: { ...realEnv, net }, style: (_: unknown, text: string) => text,
    out: (text: string) => { lines.push(text); }, err: () => undefined };

  return { lines, done: confirmOff(io, { addrs: [parseIpv4(HOST)], setup: null, isForced, agree }),
    isWaiting: () => until(() => lines.some((l) => l.startsWith('Waiting')), 'the wait', 60_000) };
}

t.test('a dead host is confirmed on every volume, also for a corrupt quorum block', async (t) => {
  newHost();
  const one = await mountVolume(t);
  const two = await mountVolume(t, 0x78n);
  await two.corrupt();
  const wanted = [one.request(), two.request(slotRid(1))];
  const others = [one.request(0x99n), one.request(0x78n), one.request(slotRid(1))];

  const { done, lines } = confirm(false);
  await until(() => wanted.every((isFenced) => isFenced()), 'both are confirmed', 60_000);
  await one.record(0, F.QUORUM_EVENT_FENCE, 1n, 2);
  two.show('debug/pending', '');
  await done;

  t.strictSame(others.map((isFenced) => isFenced()), [false, false, false], 'and no other mount');
  t.match(lines.join('\n'), /releases up to 0\.4\.0 do not answer[^]*are fenced\.$/);
});

t.test('a host that resumes at the prompt is not confirmed', async (t) => {
  newHost();
  const volume = await mountVolume(t);
  const isFenced = volume.request();

  await t.rejects(confirm(true, async () => {
    await realEnv.clock.sleep(1500);
    volume.resume();
  }).done, /signs of life now.*answers through/);
  t.notOk(isFenced());
});

t.test('a host that resumes during the wait ends it on all volumes', async (t) => {
  newHost();
  await mountVolume(t);
  const volume = await mountVolume(t, 0x78n);
  const { done, isWaiting } = confirm(true);

  await isWaiting();
  volume.resume();
  await t.rejects(done, /signs of life now.*answers through/);
});

t.test('--force does not confirm a mount that writes its quorum block', async (t) => {
  newHost();
  const volume = await mountVolume(t);
  let term = 1;
  const writer = setInterval(() => void volume.record(1, F.QUORUM_EVENT_TERM, RID, ++term), 500);
  t.teardown(() => { clearInterval(writer); });

  await t.rejects(confirm(true, () => Promise.reject(new Error('asked'))).done,
    /nothing was confirmed: it writes to the quorum block of slot 1/);
  clearInterval(writer);
});

t.test('a corrupt quorum block stands for the connected mount of its host', async (t) => {
  newHost();
  (await mountVolume(t)).show('debug/mounts', `rid ${hex16(RID)} state connected\n`);
  const addr = parseIpv4(HOST);
  const rids = [hex16(RID), hex16(slotRid(1))] as const;

  const { liveRids } = await findLifeSigns(realEnv, [], [{
    fsid: '', here: listMounts() as [MountInfo], slots: [],
    mounts: [{ rid: rids[0], addr }, { rid: rids[1], addr, isSlot: true }],
  }], null, 0);
  t.strictSame([...liveRids], rids);
});

t.test('missing evidence is not silence', async (t) => {
  newHost();
  const volume = await mountVolume(t);
  const other = await mountVolume(t);
  const refusal = (): Promise<void> => confirm(true, () => Promise.reject(new Error('asked'))).done;

  fs.rmSync(volume.control, { recursive: true });
  await t.rejects(refusal(), /is not responding, so its connections are unknown/);

  fs.rmSync(volume.meta);
  fs.symlinkSync(other.meta, volume.meta);
  await t.rejects(refusal(), /does not hold the mounted volume/);
});

t.test('one live mount is found among many dead ones on a slow device', async (t) => {
  newHost();
  const volume = await mountVolume(t);
  const dead = Array.from({ length: 60 }, (_, i) => hex16(BigInt(1000 + i)));
  volume.resume();

  const openDevice: typeof realEnv.openDevice = async (path, options) => {
    const device = await realEnv.openDevice(path, options);
    const write = device.write.bind(device);
    device.write = (...args) => realEnv.clock.sleep(100).then(() => write(...args));
    return device;
  };

  const rids = [hex16(RID), ...dead];
  t.strictSame(await answeringMounts({ ...realEnv, openDevice }, volume.meta, rids), [hex16(RID)]);
});

t.test('on a terminal, only yes confirms', { skip: process.geteuid?.() !== 0 && 'needs root' },
  async (t) => {
    newHost();
    const volume = await mountVolume(t);
    const isFenced = volume.request();
    const answer = async (text: string): Promise<[unknown, string]> => {
      const child = spawn('script', ['-qec', `${process.execPath} ${programPath('scoutfs')
      } fenced -c /dev/null --confirm-off ${HOST} --force`, '/dev/null']);
      let out = '';
      child.stdout.on('data', (bytes: Buffer) => { out += bytes.toString(); });
      const closed = once(child, 'close');

      await until(() => out.includes('[y/N]'), 'the prompt', 60_000);
      child.stdin.write(`${text}\n`);
      if (text === 'y') {
        await until(isFenced, 'the confirmation', 60_000);
        await volume.record(0, F.QUORUM_EVENT_FENCE, 1n, 2);
      }
      return [(await closed)[0], out];
    };

    t.match(await answer(''), [1, /corrupts the volume[^]*cancelled/]);
    t.notOk(isFenced());
    t.match(await answer('y'), [0, /are fenced/]);
  });

t.test('a power-off through the fence device of another host is detected', async (t) => {
  newHost();
  const volume = await mountVolume(t);
  const verify = (rid: bigint): Promise<string | null> => verifyOff({
    ident: basename(volume.control), dir: '', rid: hex16(rid), ipv4Addr: HOST, reason: 'test' });
  t.equal(await verify(RID), null, 'a silent mount is off');

  volume.resume();
  t.match(await verify(RID), /127\.0\.0\.1 reports off, but mount 0+77 still answers/);

  fs.renameSync(volume.meta, `${volume.meta}.moved`);
  t.match(await verify(RID), /cannot verify the power-off/, 'no probe is no proof');
});
