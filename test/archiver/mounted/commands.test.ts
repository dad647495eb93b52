/**
 * `scoutfs archive` on a real mount with directory targets, used through ordinary programs.
 * The tests build on each other, because a mount and each command take most of the time.
 */
import { execFileSync, spawn, spawnSync } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { openFile } from '../../../host/index.js';
import type { Result } from '../../lib/mounted.js';
import { Rig, sh, skipWithoutFuse } from '../../lib/mounted.js';
import { programPath } from '../../lib/shared.js';
import { until } from '../../lib/until.js';

const MIB = 1 << 20;
const NOBODY = 65534;
const WAIT_MS = 120_000;
const ODD_NAME = Buffer.from('d/$(true) \x1b[31m\n\xff\xfe', 'latin1');

interface Row {
  path: string;
  state: string;
  archive: string;
  copies: string[] | null;
}

void t.test('scoutfs archive', { skip: skipWithoutFuse() }, async (t) => {
  const rig = new Rig('archiver');
  const agents = new Set<ReturnType<typeof spawn>>();
  t.teardown(() => {
    for (const agent of agents) agent.kill('SIGKILL');
    rig.end();
  });
  await rig.mkfs();
  rig.mount();
  fs.chmodSync(rig.dir, 0o755);
  const [near, far, policy] = ['near', 'far', 'policy.yaml'].map((name) => join(rig.dir, name)) as
    [string, string, string];
  const p = (name: string): string => join(rig.mnt, name);
  const env = rig.env;
  const command = (args: string[]): string[] => [programPath('scoutfs'), 'archive', ...args];
  const as = (uid: number, ...args: string[]): Result => {
    const r = spawnSync(process.execPath, command(args),
      { cwd: rig.mnt, env, uid, gid: uid, encoding: 'utf8', timeout: WAIT_MS });
    return { status: r.status ?? -1, out: r.stdout, err: r.stderr };
  };
  const archive = (...args: string[]): Result => as(0, ...args);
  const must = (...args: string[]): string => {
    const r = archive(...args);
    if (r.status !== 0) throw new Error(`${args.join(' ')}: ${r.status}: ${r.err}`);
    return r.out;
  };
  const rows = (out: string): string[] => out.trim().split('\n').map((l) => JSON.parse(l) as Row)
    .map((row) => `${row.path} ${row.state} ${row.archive} ${row.copies?.join() ?? '?'}`);
  const startAgent = (...args: string[]): ReturnType<typeof spawn> => {
    const agent = spawn(process.execPath, command(['run', '-p', rig.mnt, ...args]),
      { env, stdio: 'ignore' });
    agents.add(agent);
    return agent;
  };
  const stopAgent = async (agent: ReturnType<typeof spawn>): Promise<unknown> => {
    agent.kill('SIGTERM');
    return (await once(agent, 'exit'))[0];
  };
  const offlineBlocks = async (name: string): Promise<bigint> => {
    await using file = await openFile(p(name), 'scan');
    return (await file.stat()).offlineBlocks;
  };
  const containers = (dir: string): string[] =>
    fs.readdirSync(join(dir, 'c')).map((name) => join(dir, 'c', name));
  const text = `targets:\n  near: {folder: ${near}}\n  far: {folder: ${far}}\n`
    + 'rules:\n  - {match: "**/*.tmp", copies: []}\n  - {copies: [near, far]}\nafter: 0s\n';

  const contents = new Map([['d/small', randomBytes(5000)], ['large', randomBytes(3 * MIB + 1)],
    ['d/other', randomBytes(100)], ['grows', randomBytes(9000)]]);
  fs.mkdirSync(p('d'));
  for (const [name, bytes] of contents) fs.writeFileSync(p(name), bytes);
  fs.writeFileSync(Buffer.concat([Buffer.from(`${rig.mnt}/`), ODD_NAME]), 'odd');
  sh('echo x >x.tmp; cp /bin/echo program; mkfifo fifo; ln -s nowhere link; '
    + 'echo start >holes; truncate -s 4M holes; echo end >>holes; '
    + 'truncate -s 1T huge; echo end >>huge', rig.mnt);

  await t.test('bad input is refused in one line, and leaves nothing behind', async (t) => {
    const refused = (source: string, pattern: RegExp): void => {
      fs.writeFileSync(policy, source);
      const { status, err } = archive('init', policy);
      t.strictSame([status, err.split('\n').length], [1, 2]);
      t.match(err, pattern);
    };
    refused(`${text}kep: 1d\n`, /policy\.yaml: line 8, column 1: .*did you mean 'keep'/);
    refused(text.replace(near, p('inside')), /target near: .* is inside the volume/);
    t.match(archive('status').err, /has no archive: run 'scoutfs archive init POLICY'/);
    t.match(archive('copy', rig.mnt).err, `'scoutfs archive init POLICY -p ${rig.mnt}'`);
    t.match(archive('status', '-p', rig.dir).err, /is not in a scoutfs mount/);
    t.strictSame([p('.scoutfs-archive'), p('inside'), far].filter(fs.existsSync), []);
  });

  await t.test('a dry run, init, and one pass', async (t) => {
    fs.writeFileSync(policy, `\ufeff${text.replaceAll('\n', '\r\n')}`);
    t.match(must('policy', policy, '--dry-run'),
      /^rule 1: 1 file, 2 B .*\nrule 2: 8 files, 1.0 TiB/);
    must('init', policy);
    t.equal(must('policy').replace(/^# scoutfs-revision: .*\n/, ''), text);
    t.match(archive('release', 'large').err, /'large': not released: it has no copy yet\n$/);
    t.match(must('copy', 'large'), /^copied 1 file, 3.0 MiB\n$/);
    t.match(must('run', '--once'), /^copied 7 files/);
    t.strictSame(rows(must('ls', '--json', 'd/small', 'x.tmp')),
      ['d/small online copied near,far', 'x.tmp online exempt ']);
    t.match(must('status'), /^stays online [\d.]+ KiB that the policy does not copy$/m);
    t.match(must('policy', policy, '--dry-run'), /^would stay online: .* does not copy$/m);
  });

  await t.test('GNU tar and sha256sum recover the files', async (t) => {
    const out = join(rig.dir, 'out');
    fs.mkdirSync(out);
    for (const container of containers(far)) execFileSync('tar', ['-xf', container], { cwd: out });
    sh('sha256sum -c .scoutfs-archive/*.sha256', out);
    for (const [name, bytes] of contents) t.ok(fs.readFileSync(join(out, name)).equals(bytes));
    t.equal(fs.readFileSync(Buffer.concat([Buffer.from(`${out}/`), ODD_NAME]), 'utf8'), 'odd');
  });

  await t.test('applications read released files, whose attributes do not change', async (t) => {
    const attributes = (): string => sh('stat -c "%n %s %b %y %z" large holes d/small', rig.mnt);
    const before = attributes();
    const released = archive('release', '.');
    t.strictSame([released.status, released.err], [1,
      "scoutfs: archive release: './x.tmp': not released: the policy makes no copy of it\n"]);
    const listing = must('ls');
    t.equal(listing.match(/^offline +copied/gm)?.length, 8);
    t.notMatch(listing, /\x1b/, 'names are inert on a terminal');
    const agent = startAgent();
    t.strictSame(rows(as(NOBODY, 'ls', '--json', 'd/small').out), ['d/small offline copied ?']);
    t.equal(as(NOBODY, 'stage', 'd/small').out, 'staged 1 file, 4.9 KiB\n');
    t.equal(await offlineBlocks('d/small'), 0n);
    t.match(as(NOBODY, 'release', 'd/small').err, /you do not own it/);
    t.equal(sh('./program hello; tail -c 4 huge; head -c 6 holes; cat d/\\$*', rig.mnt).trim(),
      'hello\nend\nstart\nodd');
    sh(`cp large ${rig.dir}/copy; echo more >>grows`, rig.mnt);
    t.ok(fs.readFileSync(join(rig.dir, 'copy')).equals(contents.get('large') as Buffer));
    t.equal(fs.readFileSync(p('grows'), 'latin1'),
      `${contents.get('grows')?.toString('latin1') ?? ''}more\n`);
    t.equal(attributes(), before, 'holes stay holes, and ctime does not move');
    must('release', 'large');
    must('stage', '--no-wait', 'large');
    await until(async () => await offlineBlocks('large') === 0n, 'the request is served', WAIT_MS);
    t.match(must('status'), /^agent +\S+ pid \d+: 16 shares, keeper/m);
    t.equal(await stopAgent(agent), 0);
  });

  await t.test('a corrupt or unmounted target causes no data loss', async (t) => {
    const large = contents.get('large') as Buffer;
    must('release', 'large');
    const object = containers(near).find((path) => fs.statSync(path).size > large.length &&
      fs.readFileSync(path).includes(large.subarray(0, 64))) as string;
    fs.chmodSync(object, 0o600);
    sh(`printf XXXXXXXX | dd of=${object} bs=1 seek=${MIB} conv=notrunc status=none`);
    must('stage', 'large');
    t.ok(fs.readFileSync(p('large')).equals(large));
    fs.renameSync(far, `${far}.away`);
    fs.mkdirSync(far);
    const status = must('status');
    t.match(status, /^problem +target near: 1 bad copy$/m);
    t.match(status, /^problem +target far: .*check that the storage is mounted/m);
    t.match(archive('release', 'large').err, /it has no copy on near/);
    t.match(archive('run', '--once'),
      { status: 1, err: /not all work is done: cannot confirm that target far has the current/ });
    t.notMatch(must('status'), /bad copy/, 'the online files have repaired it');
    t.strictSame(fs.readdirSync(far), [], 'nothing is written to an unmounted target');
    fs.rmdirSync(far);
    fs.renameSync(`${far}.away`, far);
    must('run', '--once');
    fs.writeFileSync(join(near, 'c', 'stranger'), '');
    t.match(must('verify'), /^unknown +near c\/stranger\n\d+ good copies .*, 0 bad/);
  });

  await t.test('bytes that changed under the same version get a copy of their own', async (t) => {
    const changed = randomBytes(5000);
    {
      await using file = await openFile(p('d/small'), 'r+');
      await file.stage(changed, await file.stat());
    }
    t.match(archive('release', 'd/small').err, /differ from its archived copy; both are kept/);
    must('run', '--once');
    must('release', 'd/small');
    must('stage', 'd');
    t.throws(() => fs.readFileSync(p('d/small')), { code: 'EIO' }, 'until it is resolved');
    must('resolve', 'd/small', '--keep', 'disk');
    t.ok(fs.readFileSync(p('d/small')).equals(changed));
  });

  await t.test('--no-stage fails readers, and the agent exits with its mount', async (t) => {
    must('release', 'large');
    rig.umount();
    rig.mount('ro');
    t.match(archive('run').err, /read-only mount cannot stage.*--no-stage/);
    const agent = startAgent('--no-stage');
    t.throws(() => fs.readFileSync(p('large')), { code: 'ENODATA' });
    rig.kill();
    t.strictSame(await once(agent, 'exit'), [1, null]);
  });
});
