/**
 * The demo without root: its archive example, its shell, what it leaves behind, and the one line
 * that it prints where it cannot run.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import type { Background } from '../lib/background.js';
import { freePort, nightly, skipUnlessNightly } from '../lib/mounted.js';
import { RootlessRig, USER_ID, asUser, skipWithoutUserNamespaces } from '../lib/rootless.js';
import { until } from '../lib/until.js';

const skip = skipWithoutUserNamespaces();
const how = { skip, timeout: 600_000 };
const WAIT_MS = 180_000;
const DEMO = `exec ${asUser(USER_ID)} scoutfs demo`;
t.setTimeout(1_800_000);

function printed(demo: Background, text: string): Promise<unknown> {
  return until(() => (demo.out + demo.err).includes(text), text, WAIT_MS);
}

for (const options of nightly() ? ['--archive', '--archive --nodes 3'] : ['--archive']) {
  void t.test(`an unprivileged user runs the example of ${options}`, how, async (t) => {
    const rig = new RootlessRig();
    t.teardown(() => rig.end());
    const demo = rig.start(`${DEMO} ${options} -P ${await freePort()} "it's a demo"`);
    await printed(demo, 'There is no terminal');
    await printed(demo, 'archive du');

    const example = demo.out.split('\n').filter((line) => /scoutfs archive|for i/.test(line));
    const overflows = nightly() && options === '--archive';
    demo.out = '';
    demo.child.stdin?.end(`set -e
      ${example.slice(0, overflows ? Infinity : 3).join('\n')}
      cd it*/mnt 2>/dev/null || cd it*/node0
      script -qec 'scoutfs archive copy numbers' /dev/null </dev/null
      scoutfs archive release numbers
      exec 5<numbers
      rm numbers
      echo "deleted: $(timeout 60 tail -n 1 <&5)"
      exit 7\n`);

    t.equal(await demo.ended, 7, 'the status of the script', { err: demo.err });
    t.match(demo.out, /^copied 1 file, 6\.6 MiB\nreleased 1 file.*\noffline .*\n1000000\nonline /);
    t.match(demo.out, '1 file already archived', 'a terminal never shows "copied 0 files"');
    t.match(demo.out, 'deleted: 1000000\n', 'an open file without a name is staged');
    t.notMatch(demo.out, 'cannot unmount cleanly');
    await until(() => rig.processes().length === 0, 'the exit of all processes');
  });
}

void t.test('on a terminal', { ...how, skip: skip || skipUnlessNightly() }, async (t) => {
  const rig = new RootlessRig();
  t.teardown(() => rig.end());
  const port = await freePort();
  const open = async (commands: string): Promise<Background> => {
    const demo = rig.start(`exec script -qec '${DEMO} -P ${port}' /dev/null`);
    await printed(demo, 'You are now in a shell');
    demo.child.stdin?.write(`${commands}; echo "done as $(id -u)"\n`);
    await printed(demo, 'done as 0');
    return demo;
  };
  const allExited = (): Promise<unknown> =>
    until(() => rig.processes().length === 0, 'the exit of all processes', WAIT_MS);

  const closed = await open('echo first >demo/mnt/a');
  const second = rig.start(DEMO);
  t.equal(await second.ended, 1);
  t.match(second.err, /^scoutfs: demo: .*another demo is running.*'kill \d+'\n$/);
  closed.child.kill('SIGKILL');
  await allExited();

  await open('echo second >demo/mnt/b; sync demo/mnt/b');
  rig.kill();
  await allExited();

  const last = await open('cd demo/mnt');
  last.child.stdin?.write('sh -c \'echo "sleeps as $(id -u)"; exec sleep 600\'\n');
  await printed(last, 'sleeps as 0');
  last.child.stdin?.write('\x03');
  await printed(last, '^C');
  last.child.stdin?.write('sleep 1; cat a b; false; exit\n');
  t.equal(await last.ended, 0);
  t.match(last.out, /first\r\nsecond\r\n/, 'survives a closed terminal, SIGKILL and Ctrl-C');
  await allExited();
  t.equal(await rig.start('scoutfs check demo/meta.img demo/data.img').ended, 0);
});

void t.test('one line with the way out', how, async (t) => {
  const rig = new RootlessRig();
  t.teardown(() => rig.end());
  const refused = async (demo: Background, why: RegExp): Promise<void> => {
    demo.child.stdin?.end();
    t.equal(await demo.ended, 1);
    t.match(demo.out + demo.err, /^scoutfs: demo: .+\n$/);
    t.match(demo.err, why);
    t.notOk(fs.existsSync(join(rig.dir, 'demo')), 'nothing was created');
  };
  /** A failing unshare(1), and a tmpfs in place of the sysctls. */
  const restricted = (sysctl: string, value: number): Background => rig.start(`
    ln -s /bin/false dev/unshare
    PATH=$PWD/dev:$PATH
    mkdir -p dev/sys/kernel dev/sys/user
    echo ${value} >dev/sys/${sysctl}
    mount --bind dev/sys /proc/sys
    ${DEMO}`);

  await refused(rig.start(DEMO, '600'), /cannot open \/dev\/fuse: run it with sudo, or .*chmod/);
  await refused(rig.start('setpriv --bounding-set=-sys_admin --inh-caps=-all scoutfs demo'),
    /needs CAP_SYS_ADMIN.*--cap-add/);
  await refused(restricted('kernel/apparmor_restrict_unprivileged_userns', 1),
    /AppArmor.*sudo.*kernel\.apparmor_restrict_unprivileged_userns=0/);
  await refused(restricted('user/max_user_namespaces', 0), /disabled.*sudo.*max_user_namespaces=/);
  await refused(restricted('user/max_user_namespaces', 9), /cannot create a user namespace.*sudo/);
  await refused(rig.start(`touch meta.img; ${DEMO} .`), /belongs to uid 0: .*another directory/);
});
