/**
 * Programs that walk a whole mount: they leave the manager's state alone, and get no zeros for
 * released files where staging is off.
 */
import { execFile } from 'node:child_process';
import { once } from 'node:events';
import * as fs from 'node:fs';
import { promisify } from 'node:util';
import t from 'tap';
import type { Test } from 'tap';
import type { CheckedFinding } from '../../../host/admin/doctor/examine.js';
import { probeModuleMounts } from '../../../host/admin/doctor/state_probe.js';
import { openFile } from '../../../host/api/open.js';
import { O_NOATIME, O_NONBLOCK, O_PATH } from '../../../host/env/arch.js';
import { realSyscalls } from '../../../host/env/os/syscalls.js';
import { realSystem } from '../../../host/env/os/system_files.js';
import { openFilesystem } from '../../../host/index.js';
import { commit, nightly, skipWithout, skipWithoutFuse } from '../../lib/mounted.js';
import { until } from '../../lib/until.js';
import { OLDEST_RELEASE, buildRelease, skipWithoutCommit } from '../../release/build.js';
import { SafetyRig, TIMEOUT_MS, numbers } from '../safety_rig.js';

t.setTimeout(TIMEOUT_MS);
const HOW = { skip: skipWithoutFuse() || skipWithout('rsync'), timeout: TIMEOUT_MS };
const STATE = '.scoutfs-archive';
const TEXT = numbers(30_000);
const NO_DATA = { code: 'ENODATA' };
const WALKERS = [
  'chmod -R g+rwXs .',
  'chown -R 1234:5678 .',
  'setfacl -R -m u:42:rwX,d:u:42:rwX .',
  'rsync -a --delete ../old/ ./',
  'find . -mindepth 1 -delete',
  `cp -a . ../copy; test ! -e ../copy/${STATE}; chmod -R a+rX ../copy; cp -a ../copy/. .`,
  // Plain tar creates this directory when it extracts a container.
  `mkdir -p ../tar/${STATE}; rsync -aHAX --delete ../tar/ ./ 2>/dev/null || [ $? = 23 ]`,
  `chown 12:34 ../tar/${STATE}; setfacl -m u:42:rwx,d:u:42:rwx ../tar/${STATE}; `
    + 'cp -a ../tar/. . 2>/dev/null || [ $? = 1 ]',
  `rm -rf ${STATE} 2>/dev/null || [ $? = 1 ]`,
];

const cat = async (path: string) => (await promisify(execFile)('cat', [path])).stdout;
const control = (rig: SafetyRig, name: string) => fs.readFileSync(`${rig.control}/${name}`, 'utf8');

function findings(rig: SafetyRig, check: string): CheckedFinding[] {
  const { out } = rig.scoutfs('doctor', '--json', rig.mnt);
  return (JSON.parse(out) as { findings: CheckedFinding[] }).findings
    .filter((finding) => finding.check === check);
}

/** Repeats doctor only if it reports that it has skipped the check on a busy mount. */
async function stateFaults(rig: SafetyRig): Promise<CheckedFinding[]> {
  let found: CheckedFinding[] = [];
  await until(() => {
    found = findings(rig, 'archive state');
    return !found.some(({ text }) => text.includes('was not checked'));
  }, "doctor reports the archive's state");
  return found;
}

/** What doctor finds if the mount table lists the mount as one of the kernel module. */
async function stateOnModule(rig: SafetyRig) {
  const read = () => `2 1 8:16 / ${rig.mnt} rw - scoutfs /dev/d rw\n`;
  return (await probeModuleMounts({ ...realSystem, read }))[0]?.stateDir;
}

function remount(rig: SafetyRig, options: string): string {
  const { status, err } = rig.scoutfs('mount', '-o', `remount,${options}`, rig.data, rig.mnt);
  if (status !== 0) throw new Error(err);
  return err;
}

/** Through the library, which saves starting a command. */
async function release(path: string, range: { offset?: number; length?: number } = {}) {
  await using file = await openFile(path, 'manage');
  const { dataVersion } = await file.stat();
  await file.release({ dataVersion, ...range });
}

/** The entries of the state directory, which find(1) cannot list. */
async function statePaths(rig: SafetyRig): Promise<string[]> {
  await using dir = await openFile(rig.file(STATE));
  const entries = await Array.fromAsync(dir.entries());
  return entries.map(({ name }) => `${STATE}/${name.toString()}`);
}

async function checkNewAgent(t: Test, rig: SafetyRig, name: string): Promise<void> {
  const path = rig.file(name);
  const text = `contents of ${name}\n`;
  fs.writeFileSync(path, text);
  commit(rig.mnt);

  await rig.withAgent(async () => {
    await until(() => rig.containersWith('near', text).length > 0, 'the agent copies');
    await until(() => rig.archive('release', path).status === 0, 'the release');
    t.ok(rig.isOffline(name), 'the file is released');
    t.equal(await cat(path), text, 'the agent stages');

    fs.rmSync(path);
    rig.mustArchive('restore', path);
    t.equal(await cat(path), text, 'the file is restored');
  });
}

function checkBackups(t: Test, rig: SafetyRig): void {
  for (const program of ['rsync -aP', 'rsync -a --inplace', 'rsync -aPL --open-noatime', 'cp -a']) {
    t.equal(rig.sh(`rm -rf ../backup; mkdir ../backup; echo good >../backup/released
      ${program} work/. ../backup >/dev/null 2>&1 || echo failed
      ls ../backup; cat ../backup/released`), 'failed\nonline\nreleased\ngood\n', program);
  }
  for (const options of ['', '--atime-preserve=system', '-h --atime-preserve=system']) {
    t.equal(rig.sh(`tar -c --ignore-failed-read ${options} work 2>/dev/null | tar -t`),
      'work/\nwork/online\n', `tar ${options}`);
  }
}

t.test('programs that walk the tree', HOW, async (t) => {
  const rig = await SafetyRig.mounted(t);
  rig.sh('setfattr -n scoutfs.totl.other.9999999.0.0 -v 1 .');
  commit(rig.mnt);
  t.equal(await stateOnModule(rig), null, "another program's totals are no sign of an archive");
  rig.sh('setfattr -x scoutfs.totl.other.9999999.0.0 .');
  rig.sh('mkdir ../old; echo old >../old/file; chown 7:8 .; chmod g+s .; setfacl -dm u:9:rwx .');
  rig.mustArchive('init', rig.policyOf(['near']));
  const released = rig.file('work/released');

  await t.test('only the root omits the state directory', async (t) => {
    t.strictSame(fs.readdirSync(rig.mnt), []);
    rig.sh(`mkdir -p sub/${STATE} ${STATE}.old`);
    t.equal(rig.sh('find .'), `.\n./sub\n./sub/${STATE}\n./${STATE}.old\n`);
  });

  for (const [i, walker] of WALKERS.entries()) {
    await t.test(walker, HOW, async (t) => {
      const paths = await statePaths(rig);
      t.ok(paths.includes(`${STATE}/state`));
      const state = () => rig.sh(`stat -c '%u %g %a' ${STATE}; getfacl -n ${STATE}
        find ${paths.join(' ')} -printf '%p %i %U %G %m %C@\\n'`);
      const before = state();
      rig.sh(walker);
      t.equal(state(), before);

      // The first agent adds state for the later walkers, and the last one follows all of them.
      if (nightly() || i === 0 || i === WALKERS.length - 1) await checkNewAgent(t, rig, `file${i}`);
    });
  }

  await t.test('doctor reports damage to the state, and its remedy works', HOW, async (t) => {
    rig.sh(`mv ${STATE} moved; chmod -R g+rwX moved; mv moved ${STATE}`);
    t.match(rig.archive('status').err, /then run chmod 700/, 'no chown if the owner is root');
    rig.sh(`mkdir ${STATE}/quarantine; touch ${STATE}/quarantine/7; chown -R 1234 ${STATE}`);
    t.match(rig.archive('status').err, /uid 1234 and mode 0770.*chmod 700/);
    const [finding] = await stateFaults(rig);
    t.equal(finding?.level, 'trouble');
    rig.sh(finding?.advice.replace(/.* then run /, '') ?? '');
    t.equal(rig.sh(`find ${STATE} ${(await statePaths(rig)).join(' ')} ! -uid 0`),
      `${STATE}/quarantine/7\n`);

    fs.mkdirSync(rig.file('work'));
    for (const name of ['online', 'partial', 'released']) {
      fs.writeFileSync(rig.file(`work/${name}`), TEXT);
    }
    t.equal(rig.archive('copy', rig.file('work')).status, 0);
  });

  await t.test('--no-stage', HOW, async (t) => {
    await release(released);
    await release(rig.file('work/partial'), { offset: 8192, length: 4096 });
    const agent = rig.start('run', '--no-stage');
    t.teardown(() => agent.kill('SIGKILL'));
    await until(() => control(rig, 'archive_agent').includes('"stages":false'), 'its report');
    checkBackups(t, rig);

    rig.sh('chmod 755 ..; chmod 644 ../agent.log ../data.img; chmod 640 ../meta.img');
    t.strictSame(findings(rig, 'permissions').map((finding) => finding.subject),
      [rig.data, rig.path('agent.log')], 'doctor finds the files that everyone can read');
    rig.sh('chmod 700 ..');
    t.strictSame(findings(rig, 'permissions'), [], 'but not in a private directory');

    agent.kill('SIGKILL');
    await once(agent, 'exit');
    const opening = fs.promises.open(released);
    await until(() => control(rig, 'waiting_users') !== '', 'the open waits for the next agent');
    await rig.withAgent(async () => {
      await using file = await opening;
      t.equal(await file.readFile('utf8'), TEXT);
    });
  });

  await release(released);
  const { ino: spareIno } = fs.statSync(rig.file(`${STATE}/spare`), { bigint: true });
  t.match(remount(rig, 'nostage'), /still stages released files/);
  rig.umount();
  rig.mount('nostage');

  await t.test('the uncached state can be opened by handle', async (t) => {
    await using volume = await openFilesystem(rig.mnt);
    await using spare = await volume.openFile(spareIno);
    t.equal(fs.readlinkSync(`/proc/self/fd/${spare.fd}`), rig.file(`${STATE}/spare`));
  });

  await t.test('doctor reports lost state without an agent', HOW, async (t) => {
    rig.sh(`mv ${STATE} moved`);
    t.match(await stateFaults(rig), [{ level: 'trouble', text: /is missing/ }]);
    t.equal(await stateOnModule(rig), 'lost');

    rig.sh(`mkdir -m 700 ${STATE} ${STATE}/spare; touch ${STATE}/state`);
    t.match(await stateFaults(rig), [{ level: 'trouble', text: /lacks the archive's id/ }]);
    rig.sh(`mv ${STATE} empty; rm -r empty; mv moved ${STATE}; mv ${STATE}/state moved`);
    t.match(await stateOnModule(rig), { lacksIdOrPolicy: false }, 'the spare copies are enough');
    rig.sh(`mv moved ${STATE}/state`);
  });

  await t.test('nostage, without an agent', HOW, async (t) => {
    checkBackups(t, rig);
    t.throws(() => fs.openSync(released, 'r'), { ...NO_DATA, syscall: 'open' });
    t.throws(() => { fs.appendFileSync(released, 'x'); }, NO_DATA);

    await using early = await fs.promises.open(rig.file('work/online'));
    await release(rig.file('work/online'));
    await t.rejects(early.readFile(), NO_DATA, 'a file that is released after the open');
    t.equal(rig.sh('echo new >work/online; cat work/online'), 'new\n', 'O_TRUNC');
  });

  await t.test('nostage leaves the ioctls usable', HOW, async (t) => {
    for (const mode of ['r', 'scan', 'r+', 'manage'] as const) {
      await using file = await openFile(released, mode);
      t.equal((await file.stat()).onlineBlocks, 0n, mode);
    }

    await using volume = await openFilesystem(released);
    const { ino } = fs.statSync(released, { bigint: true });
    fs.closeSync(await realSyscalls.openInode(volume.fd, ino, fs.constants.O_RDONLY));
    fs.closeSync(fs.openSync(released, O_PATH));
    t.doesNotThrow(() => { fs.closeSync(fs.openSync(released, O_NOATIME | O_NONBLOCK)); },
      'O_NOATIME without O_NOFOLLOW');
    t.equal(rig.sh('ln -s /bin/sh ../scoutfs; ../scoutfs -c "echo opened <work/released"'),
      'opened\n', "a stand-in for upstream's utility");
    t.equal(rig.read('work/released'), TEXT, 'archive stage');
  });

  await t.test('the agent survives a mirror that contains old state', HOW, async (t) => {
    await release(released);
    rig.sh(`cp -a --parents ${(await statePaths(rig)).join(' ')} ../old
      rm -r ../old/${STATE}/containers/*
      rsync -aIX --delete --exclude=/work ../old/ ./`);
    await rig.withAgent(async () => {
      await until(() => control(rig, 'archive_agent').includes('"stages":false'),
        'nostage implies --no-stage');
    });
    t.equal(rig.read('work/released'), TEXT);
  });

  t.equal(remount(rig, 'ro,nostage'), '', 'no warning if nostage is in effect');
});

t.test('an agent without the ioctl lists the state directory', HOW, async (t) => {
  const rig = await SafetyRig.start(t, ['near']);
  rig.sh('echo text >file');
  const output = rig.sh(`setpriv --bounding-set=-dac_override env SCOUTFS_RUN_DIR=${
    rig.env['SCOUTFS_RUN_DIR']} ${process.execPath} ${rig.program} archive run --once -p . 2>&1`);
  t.notMatch(output, 'was removed');
  t.equal(rig.containersWith('near', 'text').length, 1);
});

t.test('the agent of the oldest release works on this mount',
  { ...HOW, skip: HOW.skip || skipWithoutCommit(OLDEST_RELEASE) }, async (t) => {
    const rig = await SafetyRig.mounted(t);
    rig.program = await buildRelease(OLDEST_RELEASE);
    rig.sh('chown 7:8 .; chmod g+s .; setfacl -dm u:9:rwx .');
    rig.mustArchive('init', rig.policyOf(['near']));
    t.strictSame(fs.readdirSync(rig.file(STATE)), []);

    await checkNewAgent(t, rig, 'file');
    t.notMatch(fs.readFileSync(rig.path('agent.log'), 'utf8'), 'was removed');
    rig.mustArchive('run', '--once');
    t.strictSame(rig.problems(), []);
  });
