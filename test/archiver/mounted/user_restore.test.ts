/**
 * Two unprivileged users browse the history and restore from it, through a real agent. What the
 * kernel lets a user read before a deletion is the oracle for what comes back.
 */
import { execFileSync } from 'node:child_process';
import { once } from 'node:events';
import * as fs from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import t from 'tap';
import type { Peer } from '../../../host/env/os/agent_socket.js';
import type { Result } from '../../lib/mounted.js';
import { skipUnlessNightly, skipWithoutFuse } from '../../lib/mounted.js';
import { KEYS } from '../codec_rig.js';
import { bundleProgram, cacheMarker } from '../tape/bundle.js';
import { TapeRig } from '../tape/rig.js';
import { ALICE, BOB, ROOT, STAFF } from '../users/in_process.js';
import { UsersRig } from '../users/rig.js';

const options = { skip: skipWithoutFuse(), timeout: 900_000 };
t.setTimeout(options.timeout);

/** Commands that protect a file or directory of Alice. */
const PROTECTIONS = ['chmod 700', 'chmod 755', 'chmod 711', 'chmod 744', 'chmod 750', 'chmod 705',
  `setfacl -m u:${BOB.uid}:-`, `setfacl -m u:${BOB.uid}:rx,g::-,o::-`,
  `setfacl -m u:${BOB.uid}:rx,m::x`, `setfacl -m g:${BOB.gid}:r,g::x,o::-`];
const PROJECT = `mkdir -p alice/p/sub; cd alice/p; echo one >text; ln text sub/link; ln -s text sym
  head -c 20M /dev/urandom >large; truncate -s 1G sparse; echo end >>sparse; mkfifo fifo
  echo odd >$'new\\nline\\xff'; echo ro >ro; setfattr -n user.tag -v kept ro sub; chgrp ${STAFF} ro
  setfacl -m u:${BOB.uid}:r ro; setfacl -dm u:${BOB.uid}:rx sub; chmod 444 ro; chmod 550 sub`;
const DESCRIBE = `cd alice/p; find . -printf '%p %y %m %U:%G %n %T@ %l\\n' | sort
  cksum text large ro new*; tail -c 4 sparse; du -m sparse; getfattr -d ro sub; getfacl -n ro sub`;

t.test('users restore their files', { ...options }, async (t) => {
  const rig = await UsersRig.create(t);
  const must = (user: Peer, ...args: string[]): string => {
    const { status, out, err } = rig.archiveAs(user, ...args);
    if (status !== 0) throw new Error(`${args.join(' ')}: status ${status}: ${out}${err}`);
    return out;
  };
  const rows = ({ out }: Result): { path: string; state: string }[] =>
    out.split('\n').filter(Boolean).map((line) => JSON.parse(line) as never);
  const archive = (): string => {
    rig.mustArchive('run', '--once');
    return new Date().toISOString();
  };
  rig.shAs(ALICE, PROJECT);
  rig.shAs(ALICE, `cd shared; umask 22; mkdir m later later/dir; cd m
    ${PROTECTIONS.map((outer, i) => `mkdir d${i}; ${PROTECTIONS.map((inner, j) =>
    `echo ${i}.${j} >d${i}/f${j}; ${inner} d${i}/f${j}`).join('\n')}\n${outer} d${i}`).join('\n')}
    cd ../later; for f in open chmod moved saved dir/f; do echo $f >$f; done; chmod 6755 open
    echo secret >../private; chmod 600 ../private; echo first >../notes`);
  rig.shAs(BOB, 'echo bob >bob/f; echo group >bob/group; chmod 640 bob/group');
  rig.shAs(BOB, 'mkdir bob/cur; echo cur >bob/cur/x');
  rig.sh(`setfattr -n trusted.secret -v root alice/p/text; chgrp 0 bob/group
    install -d -m 2770 -o ${BOB.uid} -g 0 bob/www bob/www/sub; setfacl -m u:1:rx,d:u:1:rx bob/www
    install -d -m 777 ../out; install -d -m 755 ../closed`);
  rig.sh(`install -d -m 2775 -g ${STAFF} shared/team
    install -d -o ${BOB.uid} bob/home bob/home/remote
    install -m 640 -o ${BOB.uid} -g 33 bob/f shared/team/web; cp -p bob/f bob/home/thesis
    cp -p bob/f bob/marked`);
  rig.shAs(ALICE, `cd shared/team; umask 2; mkdir dir; echo a >a; ln a link; ln -s a sym
    echo kept >../kept; umask 77; echo private >dir/private`);
  rig.shAs(BOB, 'cd shared/team; echo b >b; echo b >dir/b; echo given >../given');
  const first = archive();
  const project = rig.shAs(ALICE, DESCRIBE);
  const paths = PROTECTIONS.flatMap((_, i) => PROTECTIONS.map((__, j) => `shared/m/d${i}/f${j}`));
  const readable = (what: string): string =>
    rig.shAs(BOB, `grep -rs . ${what} | sort`);
  const [byName, byWalk] = [readable(paths.join(' ')), readable('shared/m')];
  const visible = rig.shAs(BOB, 'stat -c %n shared/m/* shared/m/*/* | sort').trim().split('\n');
  rig.sh('rm -r alice/p shared/m shared/team bob/group; echo second >shared/notes');
  archive();
  t.match(rig.archiveAs(ALICE, 'restore', 'alice/p'), { status: 1, err: /no archive agent/ });
  await rig.startAgent();

  await t.test('a deleted project comes back whole', async (t) => {
    t.match(must(ALICE, 'ls', '--deleted', 'alice'), /restorable .* deleted .* alice\/p\/large\n/);
    t.match(must(ALICE, 'restore', 'alice/p'), /5 files/);
    t.equal(rig.shAs(ALICE, DESCRIBE), project);
    t.equal(rig.sh('getfattr -m trusted alice/p/text'), '', 'without privileged xattrs');
    rig.mustArchive('copy', `${rig.mnt}/alice/p`);
    rig.mustArchive('release', `${rig.mnt}/alice/p/ro`);
    rig.shAs(ALICE, 'echo two >alice/p/text');
    // As with a /home that users cannot list.
    rig.sh('chown 0 alice; chmod 711 alice');
    t.match(JSON.parse(must(ALICE, 'restore', 'alice/p', '--at', first, '--overwrite', '--json')),
      { files: 1, hard_links: 1, corrected: 0 });
    rig.sh(`chown ${ALICE.uid} alice; chmod 700 alice`);
    t.match(must(ALICE, 'ls', 'alice/p/ro'), /^(offline|released)/, 'comparing stages nothing');
    t.equal(rig.shAs(ALICE, DESCRIBE), project);
  });

  await t.test('versions and diff', async (t) => {
    const { versions } =
      JSON.parse(must(BOB, 'versions', 'shared/notes', '--json')) as { versions: { at: string }[] };
    t.strictSame(versions.map(({ at }, i) => {
      must(BOB, 'restore', 'shared/notes', '--at', at, '--to', `bob/notes${i}`);
      return rig.shAs(BOB, `cat bob/notes${i}`);
    }), ['first\n', 'second\n']);
    const diff = must(BOB, 'diff', first, '.');
    t.match(diff, /modified .* shared\/notes\n/);
    t.notMatch(diff, /alice\/.|d0\/f|scoutfs-archive/);
  });

  await t.test('Bob gets exactly what the kernel let him see and read', async (t) => {
    t.ok(byWalk !== '' && byName.length > byWalk.length, 'the oracle distinguishes r from x');
    for (const [i, when] of [['--deleted'], ['--at', first]].entries()) {
      const listed = rows(rig.archiveAs(BOB, 'ls', ...when, '--json', 'shared/m'));
      t.strictSame(listed.map(({ path }) => path).filter((path) => path !== 'shared/m'), visible);
      const at = i === 0 ? [] : when;
      rig.archiveAs(BOB, 'restore', ...at, '--to', `../out/named${i}`, ...paths);
      t.equal(rig.sh(`cd ../out/named${i}; grep -r . shared | sort`).trim(), byName.trim());
      const walked = rig.archiveAs(BOB, 'restore', ...at, '--to', `../out/all${i}`, 'shared/m', 'x');
      t.equal(rig.sh(`cd ../out/all${i}; grep -r . shared | sort`).trim(), byWalk.trim());
      t.match(walked, { status: 1, err: /shared\/m\/d0: you may not read it/ });
      t.strictSame(walked.err.match(/^shared[^:]*/gm)?.filter((p) => !visible.includes(p)), []);
    }
  });

  await t.test("neither reads or overwrites the other's private files", async (t) => {
    for (const [user, path] of [[BOB, 'alice/p/text'], [BOB, 'shared/private'], [ALICE, 'bob'],
      [ALICE, '.scoutfs-archive']] as const) {
      t.match(rig.archiveAs(user, 'restore', path, '--to', '../out/no'), { status: 1, out: /^$/ });
      t.match(rig.archiveAs(user, 'versions', path), { status: 1, out: /^$/ });
    }
    t.notOk(fs.existsSync(rig.path('out/no')));
    rig.shAs(ALICE, 'mkdir -m 744 shared/unsearchable');
    t.match(rig.archiveAs(BOB, 'versions', 'shared/unsearchable/f').err, /f: no version can be/);
    rig.shAs(BOB, 'ln -s ../../closed bob/link');
    for (const to of ['shared/private', 'alice/p/text', 'bob/link']) {
      t.match(rig.archiveAs(BOB, 'restore', 'bob/f', '--overwrite', '--to', to),
        { status: 1, err: /may not write|Permission denied/ }, to);
    }
    t.equal(rig.shAs(ALICE, 'cat shared/private alice/p/text; ls -A ../closed'), 'secret\none\n');
    t.match(rig.archiveAs(BOB, 'restore', 'bob/f', '--released').err, /--released needs root/);
  });

  await t.test('a chmod or move revokes access at once, and copies grant no more', async (t) => {
    rig.shAs(ALICE, `cd shared/later; chmod 700 chmod dir; mv moved ../../alice
      umask 77; echo new >new; mv new saved`);
    rig.archiveAs(BOB, 'restore', 'shared/later', '--at', first, '--to', 'bob');
    t.equal(rig.shAs(BOB, "find bob/later -mindepth 1 -printf '%P %U %m'"), `open ${BOB.uid} 755`);
    fs.writeFileSync(rig.path('list'), 'bob/group\0');
    t.match(rig.archiveAs(BOB, 'restore', '--files-from', '../list'),
      { status: 0, err: /not in group 0/ });
    t.equal(rig.shAs(BOB, 'stat -c %a bob/group'), '600\n');
  });

  await t.test("in place, a user takes no one's files", async (t) => {
    const denied = (user: Peer, ...args: string[]): string[] => {
      const { out } =
        rig.archiveAs(user, 'restore', '--json', '--overwrite', '--at', first, ...args);
      const { problems } = JSON.parse(out) as { problems: { path: string; kind: string }[] };
      return problems.map(({ path, kind }) => `${path} ${kind}`).sort();
    };
    rig.shAs(ALICE, 'mkdir -m 1700 shared/team');
    t.strictSame(denied(BOB, 'shared/team'), ['team exists', 'team/dir/private denied'],
      "Alice's restore is unfinished");
    rig.sh('rmdir shared/team');

    t.strictSame(denied(BOB, 'shared/team', '--to', 'shared'),
      ['a', 'dir', 'dir/private', 'link', 'sym', 'web'].map((name) => `team/${name} denied`));
    t.strictSame(denied(ALICE, 'shared/team'), ['team/dir/b denied', 'team/web denied']);
    t.equal(rig.shAs(ALICE, `cd shared/team; echo $(find . -uid ${ALICE.uid} | sort)`),
      './a ./dir ./dir/private ./link ./sym\n');

    rig.sh(`cd shared; echo edited >kept; chown ${ALICE.uid} given; mv given taken`);
    t.strictSame(denied(BOB, 'shared/kept', 'shared/given', 'shared/team/dir/b'),
      ['given denied', 'kept denied']);
    t.equal(rig.shAs(BOB, 'cd shared; cat kept team/b team/dir/b'), 'edited\nb\nb\n');

    rig.sh('chmod 600 shared/taken');
    t.match(rig.archiveAs(BOB, 'restore', 'shared/given', '--to', 'bob/"\n'),
      { status: 1, err: /you may not read it/ }, 'a chown binds the former owner at once');
    t.match(fs.readFileSync(rig.path('agent.log'), 'utf8'),
      String.raw`request of uid ${BOB.uid}: restore --to "bob/\\x22\\x0a" "/shared/given"`);
    t.match(fs.readFileSync(rig.path('agent.log'), 'utf8'),
      `request of uid ${BOB.uid}: restore ended with status 1, 1 file, 2 bytes`);
  });

  await t.test("a user's hung FUSE mount stops no command", async (t) => {
    // No server reads the device. The mount blocks Bob and denies root.
    const device = fs.openSync('/dev/fuse', 'r+');
    const remote = `${rig.mnt}/bob/home/remote`;
    execFileSync('mount', ['-i', '-t', 'fuse', '-o',
      `fd=0,rootmode=40000,user_id=${BOB.uid},group_id=${BOB.gid}`, 'remote', remote],
    { stdio: [device, 'inherit', 'inherit'] });
    try {
      rig.sh('rm bob/home/thesis');
      for (const user of [BOB, ROOT]) {
        t.match(must(user, 'ls', '--deleted', 'bob/home'), /^[^\n]*thesis\n$/);
      }
      must(BOB, 'restore', '--at', first, 'bob/home');
      t.equal(rig.shAs(BOB, 'cat bob/home/thesis'), 'bob\n');

      // The file has a copy already. The agent would unmark a new one when it copies that.
      const reason = 'target near: /private';
      const mark = JSON.stringify({ step: 'stage', reason, at: 0, version: '1' });
      rig.sh(`setfattr -n scoutfs.hide.srch.arc.failed -v '${mark}' bob/marked
        mv bob/marked bob/home`);
      t.match(must(BOB, 'ls', 'bob/home'), /marked {2}\(stage failed: target near failed\)/,
        "and ls hides the target's error in the mark of an earlier release");
    } finally {
      fs.closeSync(device);
      execFileSync('umount', ['-cil', remote]);
    }
  });

  await t.test('a symlink in the place of a deleted directory', async (t) => {
    rig.shAs(BOB, 'cd bob; mkdir new; echo new >new/x; rm -r cur; ln -s new cur');
    t.match(rig.archiveAs(BOB, 'restore', '--overwrite', 'bob/cur/x'),
      { status: 1, err: /--no-dereference/ });
    must(BOB, 'restore', '--no-dereference', 'bob/cur/x', '--to', 'bob/x');
    t.equal(rig.shAs(BOB, 'cat bob/x bob/new/x'), 'cur\nnew\n');
  });

  await t.test('with the target down, a listing does not blame the time', async (t) => {
    t.match(rig.without('near', () => rig.archiveAs(ALICE, 'ls', '--deleted', 'alice')),
      { status: 1, err: /the catalogue is not available; ask root/ });
  });

  await t.test('setgid directories of a group that the user is not in', async (t) => {
    const describe = (): string => rig.sh('stat -c "%a %y" bob/www; getfacl -n bob/www');
    const before = describe();
    rig.sh('rmdir bob/www/sub');
    t.match(rig.archiveAs(BOB, 'restore', 'bob/www', '--at', first, '--overwrite'),
      { status: 0, err: /not in group 0, .* setgid/ });
    t.equal(describe(), before, 'the existing one keeps its bit');
  });

  await t.test('a killed restore leaves no worker, and the next one continues', async (t) => {
    const pid = String(rig.agent?.pid);
    const workers = (): string => fs.readFileSync(`/proc/${pid}/task/${pid}/children`, 'utf8');
    const args = ['restore', 'shared/m', '--at', first];
    const child = rig.spawnAs(ALICE, process.execPath, rig.program, 'archive', ...args);
    const exited = once(child, 'exit');
    while (!fs.existsSync(`${rig.mnt}/shared/m/d0`) && child.exitCode === null) await sleep(2);
    t.equal(fs.readFileSync(`/proc/${workers().trim()}/oom_score_adj`, 'utf8'), '1000\n');
    child.kill('SIGKILL');
    await exited;
    while (workers() !== '') await sleep(20);
    must(ALICE, ...args);
    t.equal(readable(paths.join(' ')), byName);
    t.equal(rig.shAs(ALICE, 'find shared/m -type f | wc -l'), `${paths.length}\n`);
  });
});

t.test('a directory that lacks the files of a deleted one', { ...options }, async (t) => {
  const rig = await UsersRig.create(t);
  for (const script of ['mkdir alice/d; echo old >alice/d/old', 'rm -r alice/d; mkdir alice/d']) {
    rig.shAs(ALICE, script);
    rig.mustArchive('run', '--once');
  }
  await rig.startAgent();

  const { status, out } = rig.archiveAs(ALICE, 'restore', '--json', 'alice/d');
  t.equal(status, 4);
  t.match(JSON.parse(out), { exceptions: [{ path: 'alice/d', kind: 'omitted' }] });
});

t.test('in a bind mount, and below a root of mode 0711', { ...options }, async (t) => {
  const rig = await UsersRig.create(t);
  // With ACLs, mountinfo also calls the root of the volume `/volume`.
  const [home, view] = ['volume/my home', rig.path('view')];
  rig.sh(`umask 22; mkdir -p ../view '${home}/d' alice/open; echo secret >alice/open/f
    echo one >'${home}/d/f'; chown -R ${BOB.uid} '${home}'; chmod 711 . volume`);
  rig.mustArchive('run', '--once');
  const at = new Date().toISOString();
  rig.sh(`rm '${home}/d/f' alice/open/f`);
  rig.mustArchive('run', '--once');
  await rig.startAgent();
  const bound = (dir: string, ...args: string[]): Result => rig.as(ROOT, 'unshare', '-m', 'sh',
    '-ec', 'mount --bind "$0" "$1"; cd "$1"; mount -t tmpfs hidden "$2"; shift 2; exec "$@"',
    dir, view, rig.mnt, 'setpriv', `--reuid=${BOB.uid}`, `--regid=${BOB.gid}`, '--clear-groups',
    process.execPath, rig.program, 'archive', ...args);
  for (const args of [['ls', '--deleted'], ['ls', '--at', at], ['diff', at]]) {
    t.match(bound(home, ...args, '.'), { status: 0, out: / d\/f\n/ }, args.join(' '));
  }
  t.match(JSON.parse(bound(home, 'versions', 'd/f', '--json').out), { versions: [{ size: 4 }] });
  for (const [destination, restore] of Object.entries({
    [`${view}/d/f`]: () => bound(home, 'restore', '--json', 'd/f'),
    [view]: () => bound(home, 'restore', '--json', '--at', at, view),
    [`${rig.mnt}/${home}/d/f`]: () => rig.archiveAs(BOB, 'restore', '--json', `${home}/d/f`,
      '--at', at),
  })) {
    t.has(JSON.parse(restore().out), { destination, files: 1, problem_count: 0 });
    t.equal(rig.shAs(BOB, `cd '${home}'; grep -r .; rm d/f`), 'd/f:one\n');
  }
  t.match(bound('alice/open', 'restore', '--at', at, '.'),
    { status: 1, out: /^$/, err: /or you may not read it/ }, 'a hidden ancestor still denies access');
  t.match(bound('alice/open', 'pin', '.'), { status: 1, err: /'\.': not pinned/ });
  rig.shAs(BOB, 'echo >bob/f');
  rig.mustArchive('pin', 'bob/f');
  t.match(rig.archiveAs(ROOT, 'pins', '--files').out, `${rig.mnt}/bob/f`, 'paths are absolute');

  // After a rename on another host, mountinfo keeps the old name of a bind mount's directory.
  rig.sh(`mkdir ../second; install -d -o ${BOB.uid} current; mount --bind current ../view`);
  try {
    rig.must('mount', '-o', `metadev_path=${rig.meta}`, rig.data, rig.path('second'));
    rig.sh(`echo old >current/f; chown ${BOB.uid} current/f; cd ../second; mv current previous
      mkdir current; echo new >current/f; ${process.execPath} ${rig.program} archive copy current`);
    t.match(rig.archiveAs(BOB, 'restore', '--overwrite', `${view}/f`),
      { status: 1, err: /was renamed or deleted/ });
    t.equal(fs.readFileSync(`${view}/f`, 'utf8'), 'old\n');
  } finally {
    rig.sh('umount ../view');
    rig.scoutfs('umount', rig.path('second'));
  }
});

t.test('a user restores from an encrypted tape', { ...options, skip: skipUnlessNightly() },
  async (t) => {
    const rig = await UsersRig.create(t, null);
    const tape = await TapeRig.labelled(rig.path('tape'), { capacityBytes: 200 << 20 });
    await bundleProgram(tape);
    fs.writeFileSync(rig.path('identity'), KEYS[0].identity, { mode: 0o600 });
    rig.writePolicy({ tape: `{command: ${tape.program}, sequential: true, identity: ${
      rig.path('identity')}, encrypt: [${KEYS[0].recipient}, ${KEYS[1].recipient}]}` });
    rig.mustArchive('init', rig.policy);
    await cacheMarker(tape);
    rig.shAs(ALICE, PROJECT);
    rig.mustArchive('run', '--once');
    const project = rig.shAs(ALICE, DESCRIBE);
    rig.sh('rm -r alice/p');
    await rig.startAgent();
    t.match(rig.archiveAs(ALICE, 'restore', 'alice/p'), { status: 0, err: /^$/ });
    t.equal(rig.shAs(ALICE, DESCRIBE), project);
  });

t.test("a user's quota applies", { ...options, skip: skipUnlessNightly() }, async (t) => {
  const rig = await UsersRig.create(t, 'after: 0s\nquotas: on');
  rig.shAs(ALICE, 'mkdir alice/p; for i in {1..20}; do seq 9999 >alice/p/$i; done');
  rig.mustArchive('run', '--once');
  await rig.startAgent();
  rig.sh(`${process.execPath} ${rig.program} quota set --user ${ALICE.uid} --bytes 4K`);
  while (rig.as(ALICE, 'sh', '-c', 'echo >>alice/probe').status === 0) await sleep(200);
  t.match(rig.archiveAs(ALICE, 'restore', 'alice/p', '--to', 'alice/q'),
    { status: 1, err: /^[^\n]*quota exceeded[^\n]*run the same command again[^\n]*\n$/ });
  t.equal(rig.shAs(ALICE, 'ls -A alice/q'), '');
});
