/**
 * `archive mount` through the life of one encrypted archive: files without their bytes, a purge, an
 * expiry, the refusals and ends of the command, and the kit alone after the volume is lost.
 */
import * as fs from 'node:fs';
import t from 'tap';
import { newIdentity } from '../../../host/archiver.js';
import { mountOn, mountTable } from '../../../host/env/os/mount_table.js';
import { realRandom } from '../../../host/env/random.js';
import { skipWithout, skipWithoutFuse } from '../../lib/mounted.js';
import { until } from '../../lib/until.js';
import { bytesOf } from '../catalogue/tree.js';
import { SafetyRig, TIMEOUT_MS } from '../safety_rig.js';
import { USER, archive, mountView, must, run, timeName } from '../view_rig.js';

t.setTimeout(TIMEOUT_MS);
const HOW = { skip: skipWithoutFuse() || skipWithout('rsync'), timeout: TIMEOUT_MS };
const MIB = 1 << 20;
/** Of several pieces. */
const LARGE = bytesOf('large', 20 * MIB + 1);
const FIRST_STATE = `mkdir -p d/{sub,gone,empty,many}; cd d
  echo first >same; touch -d 1960-01-01T00:00:00.5 same; setfattr -n user.note -v 0x0078 same
  ln same sub/link; ln -s ../same sub/symlink; mkfifo pipe; mknod null c 1 3; : >nothing
  echo odd >$'a\\xff\\n b'; cp /bin/true program; chmod 4755 program
  echo gone >gone/file; chown 2001:3000 gone/file
  setfacl -m u:2003:r gone/file; setfacl -dm g:3000:rx sub
  truncate -s 80M sparse; echo middle | dd of=sparse bs=1M seek=40 conv=notrunc status=none
  for i in $(seq 1100); do : >many/$i; done; echo 7 >many/7`;
const SECOND_STATE = `cd d; echo other >same; touch -d 1960-01-01T00:00:00.5 same
  rm -r gone many/1??; mv sub moved; sed -i s/7/x/ many/7`;

t.test('the history of an encrypted archive', HOW, async (t) => {
  const rig = await SafetyRig.mounted(t);
  const [dir, kit, key] = [rig.path('view'), rig.path('kit'), rig.path('node.age')];
  const [node, spare] = [newIdentity(realRandom), newIdentity(realRandom)];
  const containers = () => rig.containersWith('far', '');
  const writePolicy = (rest = '') => {
    fs.writeFileSync(rig.policy, `targets: {far: {folder: ${rig.path('far')}, compress: gzip,
      identity: ${key}, encrypt: [${node.recipient}, ${spare.recipient}]}}\n${rest}\n`);
    return rig.policy;
  };
  /** @returns the path of its container */
  const copyAlone = (name: string) => {
    const before = containers();
    rig.mustArchive('copy', rig.file(name));
    return containers().find((each) => !before.includes(each)) ?? '';
  };

  fs.chmodSync(rig.dir, 0o755);
  fs.writeFileSync(key, `${node.secret}\n`, { mode: 0o600 });
  rig.mustArchive('init', writePolicy('after: 1h'));

  await t.test('a file has its own bytes, or fails', HOW, async (t) => {
    rig.sh('mkdir o; cd o; echo later >late; echo never >never; echo lost >lost');
    fs.writeFileSync(rig.file('o/rotten'), LARGE);
    const [lost, rotten] = [copyAlone('o/lost'), copyAlone('o/rotten')];
    const then = `${dir}/${await timeName()}/o`;
    copyAlone('o/late');
    rig.sh('echo other | tee o/late >o/never');
    copyAlone('o');

    const intact = [lost, rotten].map((path) => [path, fs.readFileSync(path)] as const);
    fs.rmSync(lost);
    await must(`echo damage | dd of=${rotten} bs=1M seek=13 conv=notrunc status=none`);
    const view = await mountView(t, rig, dir, ['--policy', rig.policy]);

    t.equal(fs.readFileSync(`${then}/late`, 'utf8'), 'later\n', 'a copy made after its part');
    t.strictSame(fs.readdirSync(then), ['late', 'lost', 'never', 'rotten']);
    for (const name of ['never', 'lost']) {
      t.throws(() => fs.openSync(`${then}/${name}`, 'r'), { code: 'ENODATA' }, name);
    }
    t.equal(await must(`tar -C ${then} -c never lost | tar -t`), '', 'tar stores no zeros');

    const { status, err } = await run(`cat ${then}/rotten >${rig.path('got')}`);
    const got = fs.readFileSync(rig.path('got'));
    t.strictSame([status, /Input\/output error/.test(err)], [1, true], 'a corrupt copy');
    t.ok(got.equals(LARGE.subarray(0, got.length)), 'the bytes before the error are right');

    await until(() => view.err.includes('failed read'), 'the log has the failed read');
    t.match(view.err, /uid 0: failed open, \.at\/@GMT-[\d.-]+\/o\/never: \w/);
    t.match(view.err, /uid 0: failed read, \S+\/o\/rotten: .*far/);

    fs.renameSync(rig.path('far'), rig.path('away'));
    await until(async () => (await run(`ls ${dir}/0s`)).status !== 0, 'a new time fails');
    fs.renameSync(rig.path('away'), rig.path('far'));
    await until(() => view.err.includes('failed lookup'), 'the log has the failed lookup');
    t.match(view.err, /uid 0: failed lookup, 0s: /);

    for (const [path, bytes] of intact) fs.writeFileSync(path, bytes);
    rig.sh('rm -r o');
  });

  await t.test('the view follows a purge and an expiry', HOW, async (t) => {
    rig.sh('mkdir p; yes personal | head -c 300K >p/erased');
    fs.writeFileSync(rig.file('p/kept'), LARGE);
    copyAlone('p');
    await mountView(t, rig, dir, ['-p', rig.mnt]);

    const tree = fs.realpathSync(`${dir}/latest`);
    t.match(fs.readFileSync(`${tree}/p/erased`, 'utf8'), /^personal/);
    await using kept = await fs.promises.open(`${tree}/p/kept`);
    await using directory = await fs.promises.open(`${tree}/p`);
    const { buffer: first } = await kept.read(Buffer.alloc(4096));

    rig.sh('rm p/erased; echo new >p/new');
    copyAlone('p');
    rig.mustArchive('purge', '--confirm', rig.file('p/erased'));
    t.ok(Buffer.concat([first, await kept.readFile()]).equals(LARGE), 'an open file reads on');
    await until(async () => (await run(`: <${tree}/p/erased`)).err.includes('No data available'),
      'the purged file cannot be opened', 10_000);
    await until(() => fs.existsSync(`${dir}/latest/p/new`), 'latest advances', 10_000);

    rig.mustArchive('policy', '--confirm', writePolicy('after: 0s\nkeep: 1s'));
    await until(() => {
      rig.sh('date +%N >marker');
      rig.archive('run', '--once');
      return !fs.existsSync(tree);
    }, 'the time expires', 180_000);
    t.match(await run(`ls /proc/${process.pid}/fd/${directory.fd}/`),
      { out: /^$/, err: /Stale file handle/ }, 'an open directory fails, and does not look empty');
    t.ok(fs.readFileSync(`${dir}/latest/p/kept`).equals(LARGE), 'the newest state stays');
  });

  rig.mustArchive('policy', writePolicy('after: 0s'));
  rig.sh(FIRST_STATE);
  copyAlone('d');
  const one = await timeName();
  rig.sh(`cp -a d ../one; ${SECOND_STATE}`);
  copyAlone('d');
  rig.sh('cp -a d ../two');
  rig.mustArchive('kit', kit);

  await t.test('refusals leave nothing mounted', HOW, async (t) => {
    const mounts = mountTable().length;
    fs.writeFileSync(rig.path('no-users'), `${fs.readFileSync(rig.policy, 'utf8')}users: off\n`);
    fs.writeFileSync(rig.path('empty'), `targets: {far: ${rig.folder('one')}}\n`);
    const cases: [words: string[], status: number, error: RegExp][] = [
      [['-p', rig.mnt, rig.path('absent')], 1, /absent does not exist; create it/],
      [['-p', rig.mnt, kit], 1, /kit is not a directory/],
      [['-p', rig.mnt, rig.file('d')], 1, /is in the volume on /],
      [['-p', rig.mnt, rig.dir], 1, /would hide the volume on /],
      [['-p', rig.mnt, rig.run], 1, /would hide the control sockets in /],
      [['-p', rig.mnt, rig.path('far/c')], 1, /is in the directory of target far/],
      [['-p', rig.path('one'), dir], 1, /scoutfs/],
      [['-p', rig.mnt, '--policy', kit, dir], 2, /either --policy or -p/],
      [['--policy', rig.path('empty'), dir], 1, /no archive found/],
      [['--policy', rig.path('no-users'), '--users', dir], 1, /does not let users restore/],
    ];
    for (const [words, status, error] of cases) {
      const result = await archive(rig, 'mount', ...words);
      t.match(result, { status, out: /^$/, err: error }, words.join(' '));
      t.match(result.err, /^scoutfs: archive mount: [^\n]+\n$/, 'in one line');
    }
    t.equal(mountTable().length, mounts);
  });

  await t.test('a shared view, while its volume goes away', HOW, async (t) => {
    const view = await mountView(t, rig, dir, ['-p', '.', '--users'], rig.file('d'));
    const cwd = `${dir}/latest/d`;
    t.equal(await must('cat a*b', { cwd, ...USER }), 'odd\n');
    await until(() => view.err.includes('uid 2001'), "the log has the user's open");
    t.match(view.err, /uid 2001: open, \.at\/@GMT-[\d.-]+\/d\/a\\xff\\x0a b\n/);
    t.equal(await must('stat -c %a program; stat -c %t:%T null', { cwd }), '755\n0:0\n',
      'no set-id bit and no device number');

    // The kernel keeps the ACL of an inode that it finds again under another name.
    rig.sh('echo private >acl; chmod 600 acl; setfacl -m u:2001:r,u:2002:r acl; ln acl acl2');
    copyAlone('acl');
    await until(() => fs.existsSync(`${dir}/latest/acl`), 'latest advances');
    const tree = fs.realpathSync(`${dir}/latest`);
    t.equal(await must(`cat ${tree}/acl`, USER), 'private\n');
    rig.sh('setfacl -x u:2001 acl; sleep 3');
    t.match(await run(`: <${tree}/acl2`, USER), { err: /Permission denied/ }, 'a changed ACL');

    rig.umount();
    await until(async () => (await run(`cat ${cwd}/same`, USER)).status !== 0, 'users are denied');
    t.equal(await must('cat same', { cwd }), 'other\n', 'root still reads');
  });

  for (const path of [rig.meta, rig.data, rig.policy, key]) fs.rmSync(path);
  const objects = await must(`find ${rig.path('far')} -printf '%p %T@\\n' | sort`);

  await t.test('the kit alone shows each state exactly, to root', HOW, async (t) => {
    const view = await mountView(t, rig, dir, ['--policy', kit]);
    t.match(view.out, /^\S+\/view shows the history up to catalogue part \d+ of .* UTC\.\n$/);
    const cwd = dir;

    for (const [time, copy] of [[one, 'one'], ['latest', 'two']] as const) {
      t.equal(await must(`rsync -naHAXci --delete -@-1 ${time}/d/ ../${copy}/`, { cwd }), '', copy);
    }
    t.equal((await run(`diff -q ${one}/d/same latest/d/same`, { cwd })).status, 1,
      'diff tells apart two versions with the same size and mtime');
    t.equal(await must(`cp -a ${one}/d ../copy; cd ..; cmp {copy,one}/sparse
      test copy/same -ef copy/sub/link; echo $(($(stat -c %b copy/sparse) < 4096))`, { cwd }),
    '1\n', 'cp keeps hard links and holes');
    t.equal(await must(`python3 -c 'if 1:
      import mmap, os
      fd = os.open("latest/d/sparse", os.O_RDONLY)
      data = os.lseek(fd, 0, os.SEEK_DATA)
      print(data, os.lseek(fd, data, os.SEEK_HOLE) < 41 << 20)
      for flags in mmap.MAP_SHARED, mmap.MAP_PRIVATE:
        print(mmap.mmap(fd, 0, flags, mmap.PROT_READ)[data - 1:data + 6])'`, { cwd }),
    `${40 * MIB} True\n${"b'\\x00middle'\n".repeat(2)}`, 'lseek and mmap');

    const many = await must('ls -f latest/d/many', { cwd });
    t.strictSame(many.trim().split('\n').sort(), ['.', '..', ...fs.readdirSync(rig.path('two/many'))]
      .sort(), 'each entry of a directory with two pages comes once');
    t.strictSame(fs.readdirSync(`${dir}/latest`), ['acl', 'acl2', 'd', 'marker', 'p']);

    const failures: [script: string, error: RegExp, who?: typeof USER][] = [
      [`cat ${dir}/latest/d/same`, /Permission denied/, USER],
      ['setpriv --reuid 2001 cat same', /Permission denied/],
      ['touch new', /Read-only file system/],
      ['./program', /Permission denied/],
      ['cat null', /Permission denied/],
      ['stat ../.scoutfs-archive', /No such file/],
      [`stat ${dir}/1970-01-02`, /No such file/],
      [`stat ${dir}/.Trash`, /No such file/],
    ];
    for (const [script, err, who] of failures) {
      t.match(await run(script, who ?? { cwd: `${dir}/latest/d` }), { out: /^$/, err }, script);
    }
    t.ok(mountOn(dir)?.flags.includes('nosuid'));
    t.equal(await must(`find ${rig.path('far')} -printf '%p %T@\\n' | sort`), objects,
      'the target is unchanged');

    await must(`umount ${dir}`);
    t.equal(await view.ended, 0, 'the command ends with the unmount');
  });

  await t.test('a running view stays, and a dead one is replaced', HOW, async (t) => {
    const number = () => fs.statSync(`${dir}/${one}/d/same`, { bigint: true }).ino;
    const killed = await mountView(t, rig, dir, ['--policy', kit]);
    t.match(await archive(rig, 'mount', '--policy', kit, dir),
      { status: 1, err: /already shows a history; run umount/ });
    const before = number();
    killed.child.kill('SIGKILL');
    await killed.ended;

    const view = await mountView(t, rig, dir, ['--policy', kit]);
    t.equal(number(), before, 'inode numbers outlast a restart');

    await using busy = await fs.promises.open(`${dir}/latest/d/same`);
    view.child.kill('SIGHUP');
    t.equal(await view.ended, 0, 'a signal ends a view that is in use');
    t.equal(mountOn(dir), null, 'and no mount is left');
    await t.rejects(busy.read(Buffer.alloc(1)), { code: 'ENOTCONN' }, 'the open file fails');
  });
});
