/** Two unprivileged users list, release, queue and pin files, and cannot touch each other's. */
import { once } from 'node:events';
import * as fs from 'node:fs';
import t from 'tap';
import type { BatchReply } from '../../../host/archiver/commands/user_files.js';
import type { Peer } from '../../../host/env/os/agent_socket.js';
import { openFile } from '../../../host/index.js';
import { skipWithoutFuse } from '../../lib/mounted.js';
import { until } from '../../lib/until.js';
import { TIMEOUT_MS, numbers } from '../safety_rig.js';
import { ALICE, BOB, ROOT, STAFF } from '../users/in_process.js';
import { UsersRig } from '../users/rig.js';

const HOST = new URL('../../../host/', import.meta.url).href;
const ACLS = [`u:${ALICE.uid}:r`, `u:${ALICE.uid}:-,g::r,o::r`, `u:${ALICE.uid}:r,m::w`, 'g::r',
  `g:${ALICE.gid}:r`, `g:${ALICE.gid}:-,g::r`, `g:${STAFF}:w,o::r`, 'o::r', 'u:1:r'];
/** fcntl(F_SETLEASE, F_WRLCK) fails while the agent has the file open. */
const HOLD_LEASE = `$SIG{IO} = 'IGNORE'; open F, '+<', shift or die;
  sleep 1 until fcntl F, 1024, 1; syswrite STDOUT, 1; sleep`;

function must(rig: UsersRig, user: Peer, ...args: string[]): string {
  const { status, out, err } = rig.archiveAs(user, ...args);
  if (status !== 0 || err !== '') throw new Error(`${args.join(' ')}: status ${status}: ${err}`);
  return out;
}

function listed(rig: UsersRig, user: Peer, ...args: string[]): string[] {
  return must(rig, user, 'ls', '--json', ...args).split('\n').slice(0, -1)
    .map((line) => (JSON.parse(line) as { path: string }).path);
}

/** Names inodes without the command's walk, which the kernel would refuse first. */
function byNumber(rig: UsersRig, user: Peer, kind: string, paths: string[]): BatchReply {
  const inos = paths.map((path) => String(fs.statSync(rig.file(path)).ino));
  const { out, err } = rig.as(user, process.execPath, '--input-type=module', '-e', `
    import { AgentCall } from '${HOST}archiver/users/client.js';
    import { realClock as clock } from '${HOST}env/clock.js';
    import { connectToAgent } from '${HOST}env/os/agent_socket.js';
    const call = await AgentCall.open({ clock, connect: () => connectToAgent('${rig.idents.join()}') },
      ${JSON.stringify({ kind, inos: [...inos, '987654321'] })});
    for await (const reply of call) console.log(JSON.stringify(reply));`);
  if (err !== '') throw new Error(err);
  return JSON.parse(out) as BatchReply;
}

async function untilOnline(rig: UsersRig, path: string): Promise<void> {
  await using file = await openFile(rig.file(path), 'scan');
  await until(async () => (await file.stat()).offlineBlocks === 0n, `${path} is staged`, 120_000);
}

t.setTimeout(TIMEOUT_MS);
const options = { skip: skipWithoutFuse(), timeout: TIMEOUT_MS };

void t.test('users', options, async (t) => {
  const rig = await UsersRig.create(t, 'after: 0s\nusers: {pin_limit: 8M, pin_files: 1100}');
  const users = [[ALICE, 'alice', BOB], [BOB, 'bob', ALICE]] as const;
  for (const [user, home] of users) {
    rig.shAs(user, `cd ${home}; seq 50000 >a; seq 100 >b; seq 100 >c; ln a link`);
  }
  rig.shAs(BOB, `cd shared; umask 077; ${ACLS.map((acl, i) => `echo >${i}; setfacl -m ${acl} ${i}`).join(';')}`);
  rig.mustArchive('copy', rig.mnt);
  t.match(rig.archiveAs(ALICE, 'pin', 'alice'), { status: 1, err: /no archive agent/ });
  await rig.startAgent();

  for (const [user, home, other] of users) {
    const [a, b, c] = [`${home}/a`, `${home}/b`, `${home}/c`];
    t.match(must(rig, user, 'release', home), /^released 3 files/);
    t.match(must(rig, user, 'stage', '--no-wait', b), /^requested 1 file/);
    t.match(must(rig, user, 'pin', '--for', '30d', a), /^pinned 1 file.* until .*staging: 1 file/);
    for (const path of [a, b]) await untilOnline(rig, path);
    t.equal(rig.shAs(user, `cat ${a}`), numbers(50_000));
    t.match(rig.archiveAs(user, 'release', a), { status: 1, err: /pinned by its owner/ });
    t.match(must(rig, user, 'pins'), /^\S+ +284.0 KiB of 8.0 MiB +1 of 1100 files\n$/);

    t.match(rig.archiveAs(other, 'ls', '--offline', home), { status: 1, out: /^$/, err: /denied/ });
    for (const kind of ['pin', 'unpin', 'release', 'stage']) {
      const { results } = byNumber(rig, other, kind, [a, b, c]);
      t.strictSame(results, Array(4).fill({ reason: results[3]?.reason }), `${kind} of ${home}`);
    }
    t.strictSame(listed(rig, user, '--offline', home), [c]);
    t.strictSame(listed(rig, user, '--pinned', home), [a, `${home}/link`]);
  }

  const shared = ACLS.map((_, i) => `shared/${i}`);
  t.strictSame(byNumber(rig, ALICE, 'stage', shared).results.map((r) => r.reason === undefined),
    [...shared.map((path) => rig.as(ALICE, 'cat', path).status === 0), false], "the kernel's verdicts");
  t.match(rig.archiveAs(ALICE, 'pin', 'shared/0'), { status: 1, err: /you do not own it/ });
  t.match(rig.as(ALICE, 'setfattr', '-n', `scoutfs.hide.srch.arc.pin.${ALICE.uid}`, 'alice/b').err,
    /not permitted/);
  t.match(rig.scoutfs('release', '-V', '1', rig.file('bob/a')).err, /pinned by its owner/);

  rig.shAs(ALICE, 'cd alice; mkdir many; touch many/{1..1099} large; fallocate -n -l 9M large');
  t.match(rig.archiveAs(ALICE, 'pin', 'alice/large'), { status: 1, err: /limit of 8.0 MiB/ });
  t.match(rig.archiveAs(ALICE, 'pin', 'alice/many'), { status: 1, err: /nothing was pinned/ });
  t.match(rig.archiveAs(ALICE, 'pin', '--for', '30', 'alice'), { status: 2, err: /--for needs/ });
  t.strictSame(rig.must('archive', 'pins', '--files', '-p', rig.mnt).match(/\(uid \d+/g),
    [`(uid ${ALICE.uid}`, `(uid ${BOB.uid}`]);
  t.match(must(rig, ALICE, 'unpin', 'alice/link'), /^unpinned 1 file/);
  t.match(must(rig, ALICE, 'pin', 'alice/many'), /^pinned 1099 files/);
  t.match(must(rig, ALICE, 'release', 'alice/a'), /^released 1 file/);
  rig.sh(`install -d -m 770 -g ${STAFF} shared/p; install -d shared/p/read-only`);
  rig.shAs(BOB, 'cd shared/p; seq 3 | tee saved unpinned');
  const holder = rig.spawnAs(BOB, 'perl', '-e', HOLD_LEASE, 'shared/p/saved');
  t.teardown(() => holder.kill());
  if (holder.stdout !== null) await once(holder.stdout, 'data');
  t.match(must(rig, BOB, 'pin', 'shared/p'), /^pinned 2 files/, 'despite a lease');
  holder.kill();
  must(rig, BOB, 'unpin', 'shared/p/unpinned');

  rig.sh('chmod 711 .');
  t.match(must(rig, BOB, 'pin', 'bob/a'), /^pinned 1 file/, 'below a root that users cannot list');
  rig.sh('chmod 755 .');
  fs.mkdirSync(rig.path('home'));
  t.match(rig.as(ROOT, 'unshare', '-m', 'sh', '-ec', `mount --bind bob "$0"; cd "$0"
    for command in 'ls --pinned' 'pin a' queue; do setpriv --reuid=${BOB.uid} "$@" $command; done`,
  rig.path('home'), process.execPath, rig.program, 'archive'),
  { status: 0, out: /\(pinned\)\npinned 1 file.*\nnothing of yours/ }, 'in a bind mount');

  await rig.stopAgent();
  t.match(rig.archiveAs(BOB, 'unpin', 'bob'), { status: 1, err: /no archive agent/ });
  t.match(rig.mustArchive('unpin', 'bob'), { files: 1 }, 'root needs no agent');
  t.match(rig.mustArchive('pin', 'bob/b'), { files: 1, until_ms: null });
  rig.shAs(BOB, 'cd shared/p; echo >new; sed -i s/1/2/ saved; mkdir -p d/e; echo >d/e/f');
  rig.mustArchive('run', '--once');
  t.strictSame(listed(rig, BOB, '--pinned', 'shared/p'),
    ['d/e/f', 'new', 'saved'].map((name) => `shared/p/${name}`), 'new files inherit the pin');
  t.match(rig.mustArchive('unpin', 'shared'), { files: 3 });
  t.notMatch(rig.must('archive', 'pins', '--files', '-p', rig.mnt), /shared/);
  rig.mustArchive('policy', rig.policyOf(['near'], 'users: off'));
  rig.mustArchive('run', '--once');
  t.match(must(rig, ALICE, 'ls', 'alice/many/1'), /pin removed/);
  t.match(must(rig, BOB, 'ls', 'bob/b'), /\(pinned by root\)/);
  await rig.startAgent();
  t.match(rig.archiveAs(BOB, 'release', 'bob'), { status: 1, err: /users: off/ });
  await rig.stopAgent('SIGTERM');
  t.strictSame(fs.readdirSync(`${rig.run}/.agents`), [], 'no socket is left');
});

void t.test('a copy frees automatic preallocation, and a reader writes no part', options, async (t) => {
  const rig = await UsersRig.create(t);
  rig.shAs(ALICE, `cd alice
    for name in 0 1 2 reserved open; do dd if=/dev/urandom of=$name bs=4k count=513 conv=fsync; done
    fallocate --keep-size --length 20M reserved`);
  const allocated = async (name: string): Promise<number> => {
    await using file = await openFile(rig.file(`alice/${name}`), 'scan');
    let blocks = 0;
    for await (const { length } of file.extents()) blocks += Number(length) / 4096;
    t.equal((await file.stat()).offlineBlocks, 0n);
    return blocks;
  };
  const [before, contents] = [await allocated('open'), fs.readFileSync(rig.file('alice/0'))];
  t.ok(before > 513);

  const fd = fs.openSync(rig.file('alice/open'), 'a');
  rig.mustArchive('copy', rig.file('alice'));
  fs.closeSync(fd);
  t.strictSame([await allocated('0'), await allocated('reserved'), await allocated('open')],
    [513, 5120, before]);

  {
    await using file = await openFile(rig.file('alice/0'), 'manage');
    const { dataVersion } = await file.stat();
    await t.rejects(file.trimPastEof({ offset: 512 * 4096, length: 8192, dataVersion }),
      { code: 'EINVAL' }, 'a trim frees no data');
  }

  rig.mustArchive('release', rig.file('alice'));
  await rig.startAgent();
  t.ok(fs.readFileSync(rig.file('alice/0')).equals(contents));
  must(rig, ALICE, 'release', 'alice/0');

  const parts = (): string[] => fs.readdirSync(rig.path('near/n')).filter((name) => /^\d/.test(name));
  const written = parts();
  for (const user of [ALICE, ROOT]) {
    for (const name of ['alice/1', 'alice/2']) {
      fs.readFileSync(rig.file(name));
      t.match(must(rig, user, 'release', name), /^released 1 file/);
    }
  }
  t.strictSame(parts(), written);
});
