/**
 * `verify --online` and `resolve` on a real mount, whose data device is corrupted while the file is
 * in the page cache. A mismatch that only the mount has found. A writer's crash during a copy.
 */
import * as fs from 'node:fs';
import t from 'tap';
import { initArchive, readPolicy } from '../../../host/archiver/commands/setup.js';
import { copyNow } from '../../../host/archiver/copy/copy_now.js';
import { Context } from '../../../host/archiver/store/context.js';
import { openMountedVolume } from '../../../host/archiver/volume/mounted_volume.js';
import { realClock } from '../../../host/env/clock.js';
import { SafetyRig, TIMEOUT_MS, numbers } from '../safety_rig.js';
import { ONE, ON_DEMAND, Scene } from '../scene.js';
import { ClusterMounts } from '../../lib/clustermounts.js';
import { flipBit } from '../../lib/image_faults.js';
import { sh, skipWithout, skipWithoutFuse } from '../../lib/mounted.js';
import { programPath } from '../../lib/shared.js';

const OPTIONS = { skip: skipWithoutFuse() || skipWithout('python3'), timeout: TIMEOUT_MS };
t.setTimeout(TIMEOUT_MS);

t.test('a corrupt file is found, compared and accepted', OPTIONS, async (t) => {
  const rig = await SafetyRig.start(t, ['near']);
  const original = `start-of-the-file\n${numbers(100_000)}`;
  for (const name of ['intact', 'mapped']) fs.writeFileSync(rig.file(name), numbers(10_000));
  fs.writeFileSync(rig.file('corrupt'), original);
  rig.mustArchive('run', '--once');
  t.ok(fs.readFileSync(rig.file('corrupt'), 'utf8') === original);
  flipBit(rig.data, 'start-of-the-file');

  // The mapping is dirty while the command runs.
  const out = rig.sh(`python3 - ${process.execPath} ${programPath('scoutfs')} <<'END'
import mmap, os, subprocess, sys
pages = mmap.mmap(os.open('mapped', os.O_RDWR), 0)
pages[0:1] = b'X'
subprocess.run(sys.argv[1:] + ['archive', 'verify', '--online', '--json'])
END`);
  t.match(JSON.parse(out), { good: 1, conflicts: 1, failed: 1, failures: [{ path: /corrupt$/ }] });
  t.equal(rig.archive('verify', '--online', rig.file('intact')).status, 0);

  const saved = rig.path('saved');
  rig.mustArchive('resolve', rig.file('corrupt'), '--to', saved);
  t.ok(fs.readFileSync(saved, 'utf8') === original, 'the earlier copy can be saved');
  t.equal(rig.archive('resolve', rig.file('corrupt'), '--to', saved).status, 1, 'as a new file');
  t.equal(rig.archive('verify', '--online').status, 1, 'which decides nothing');

  rig.archive('run', '--once');
  const restored = rig.archive('restore', rig.file('corrupt'), '--overwrite');
  t.match([restored.status, restored.err], [1, /resolve .*--keep SIDE/], 'restore refuses it');
  const leased = rig.sh(`python3 - ${process.execPath} ${programPath('scoutfs')} 2>&1 <<'END'
import fcntl, os, signal, subprocess, sys
signal.signal(signal.SIGIO, signal.SIG_IGN)
fcntl.fcntl(os.open('corrupt', os.O_RDONLY), fcntl.F_SETLEASE, fcntl.F_WRLCK)
subprocess.run(sys.argv[1:] + ['archive', 'restore', '--overwrite', 'corrupt'])
END`);
  t.match(leased, /may have a conflict/, 'also under a lease');
  t.throws(() => fs.readFileSync(rig.file('corrupt')), { code: 'EIO' });

  rig.mustArchive('resolve', rig.mnt, '--keep', 'disk');
  t.strictSame([rig.problems(), rig.archive('verify', '--online').status], [[], 0]);
  t.ok(rig.read('corrupt') !== original, 'the bytes on disk stay');

  rig.mustArchive('resolve', rig.file('corrupt'), '--to', `${saved}2`);
  t.ok(fs.readFileSync(`${saved}2`, 'utf8') === original, 'the losing copy can still be saved');
  t.match(rig.archive('resolve', rig.file('intact'), '--to', `${saved}3`),
    { status: 1, err: 'no conflict' });
});

t.test('a file is read once for all of its hard links', OPTIONS, async (t) => {
  const rig = await SafetyRig.start(t, ['near']);
  const text = numbers(10_000);
  fs.writeFileSync(rig.file('first'), text);
  for (const name of ['second', 'third']) fs.linkSync(rig.file('first'), rig.file(name));
  rig.mustArchive('run', '--once');

  t.has(rig.mustArchive('verify', '--online'), { good: 3, bytes: text.length });
});

t.test("a small file is compared with the device, not the daemon's cache", OPTIONS, async (t) => {
  const rig = await SafetyRig.start(t, ['near']);
  fs.writeFileSync(rig.file('small'), `start-of-the-file\n${numbers(1000)}`);
  rig.mustArchive('run', '--once');
  flipBit(rig.data, 'start-of-the-file');
  t.equal(rig.archive('verify', '--online', rig.file('small')).status, 1);
  t.match(JSON.parse(rig.archive('status', '--json').out), { conflicts: { files: 1 } });

  await t.test('a mismatch that only a reader has met', async (t) => {
    const names = ['copy', 'disk', 'once', 'unread'];
    const textOf = (name: string): string => `start-of-${name}\n${numbers(30_000)}`;
    for (const name of names) fs.writeFileSync(rig.file(name), textOf(name));
    rig.mustArchive('resolve', rig.file('small'), '--keep', 'copy');
    rig.mustArchive('copy', rig.mnt);
    for (const name of names) flipBit(rig.data, `start-of-${name}`);

    const read = (name: string): string =>
      rig.sh(`dd if=${name} iflag=direct bs=1M status=none 2>&1 || :`).trimEnd();
    const reported = (): string[][] => [rig.problems().join(), rig.scoutfs('doctor', rig.mnt).out]
      .map((text) => names.filter((name) =>
        new RegExp(`[/"']${name}\\b[^]*?scoutfs archive resolve`).test(text)));
    const met = names.slice(0, 3);
    for (const name of met) t.match(read(name), /Input\/output error/);
    t.strictSame(reported(), [met, met], 'status and doctor name them without an agent');

    rig.mustArchive('resolve', rig.file('copy'), '--keep', 'copy');
    t.ok(read('copy') === textOf('copy').trimEnd(), 'resolve alone brings the copy back');
    rig.mustArchive('resolve', rig.file('disk'), rig.file('unread'), '--keep', 'disk');
    t.match(read('disk'), /^rtart-of-disk/, 'or accepts the bytes on disk');
    t.strictSame(reported(), [['once'], ['once']]);

    rig.archive('run', '--once');
    t.match(rig.archive('ls', rig.file('once')).out, /conflict/, 'a run makes it a conflict');
    t.match(read('unread'), /Input\/output error/, 'resolve has accepted no unknown corruption');
  });

  await t.test('a mismatch ends when the device has recovered', async (t) => {
    const names = ['by-resolve', 'by-agent'];
    const unitMib = 4;
    const units = [0, 1, 2];
    for (const name of names) {
      fs.writeFileSync(rig.file(name),
        units.map((nr) => `start-of-${name}${nr}\n`.padEnd(unitMib << 20)).join(''));
    }
    rig.mustArchive('copy', ...names.map((name) => rig.file(name)));
    for (const name of names) {
      for (const nr of units) flipBit(rig.data, `start-of-${name}${nr}`);
      for (const nr of units) {
        t.match(rig.sh(`dd if=${name} iflag=direct bs=1M skip=${nr * unitMib} count=1 2>&1 || :`),
          /Input\/output error/);
      }
      for (const nr of units) flipBit(rig.data, `rtart-of-${name}${nr}`);
    }
    const resolve = () => rig.archive('resolve', rig.file('by-resolve'), '--keep', 'copy');
    const reported = (): string[] | null => rig.problems().join().match(/by-\w+/g);
    t.match(JSON.stringify(resolve()), /again in a minute/);

    // This ends the daemon's verdicts without the wait, and keeps its list.
    t.equal(rig.scoutfs('restart', rig.mnt).status, 0);
    t.has(resolve(), { status: 0, json: { files: 1 } });
    t.strictSame(reported(), ['by-agent']);
    rig.archive('run', '--once');
    t.equal(reported(), null);
  });
});

t.test("a writer's crash during a copy leaves the file readable", OPTIONS, async (t) => {
  const cluster = await ClusterMounts.start('crash', { members: 1, clients: 1 });
  t.teardown(() => cluster.end());
  const [agent, writer] = [cluster.node(0), cluster.node(1)];
  sh('yes old | head -c 128K >table', agent.mnt);
  const { ino } = fs.statSync(agent.p('table'), { bigint: true });
  const version = await agent.must('stat', '-s', 'data_version', agent.p('table'));

  await using volume = await openMountedVolume(agent.mnt);
  const scene = new Scene(false);
  const effects = { ...scene.effects(), volume, clock: realClock, tuning: {} };
  await initArchive(effects, readPolicy(Buffer.from(ONE + ON_DEMAND), 'policy'));
  await using ctx = await Context.open(effects, { mode: 'command' });
  await ctx.state.settle(realClock);

  // The copy continues while the dead mount still has the file's lock.
  scene.near.onStep = async () => {
    if (scene.containers().length === 0 || writer.pid === 0) return;
    sh('yes new | dd of=table bs=4K count=1 iflag=fullblock oflag=direct conv=notrunc status=none',
      writer.mnt);
    await writer.kill();
  };
  await copyNow(ctx, [ino]);

  t.equal(await agent.must('stat', '-s', 'data_version', agent.p('table')), version);
  t.equal(sh('dd if=table bs=4K count=1 iflag=direct status=none | uniq', agent.mnt).trim(), 'new');
});
