/**
 * The example agent on a real mount. Files are written, changed, renamed and removed while the
 * agent is killed at random moments, and every file must keep its bytes. Errors on one file must
 * not affect the others. `example_agent_cluster.test.ts` runs it on several mounts.
 */
import { execFileSync, spawn } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import * as fs from 'node:fs';
import * as fsp from 'node:fs/promises';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import t from 'tap';
import { openFile } from '../../../host/index.js';
import { seeded } from '../../lib/core.js';
import { ExampleAgent, isReleased } from '../../lib/example_agent.js';
import { Rig, nightly, sh, skipWithoutFuse } from '../../lib/mounted.js';
import { repoDir } from '../../lib/shared.js';
import { until } from '../../lib/until.js';

const KILLS = nightly() ? 20 : 5;
const FILES = 12;
const SIZE_MAX = 300_000;
const LIFE_MS = 3000;
const MIB = 1 << 20;

void t.test('the example passes the type check', (tt) => {
  tt.equal(execFileSync(process.execPath, [join(repoDir, 'node_modules/@typescript/native/bin/tsc'),
    '-p', join(repoDir, 'examples')], { encoding: 'utf8' }), '');
  tt.end();
});

void t.test('the agent is killed at random', { skip: skipWithoutFuse() }, async (tt) => {
  const rig = new Rig('agent');
  const agent = new ExampleAgent(rig.mnt, join(rig.dir, 'archive'));
  tt.teardown(async () => { await agent.kill(); rig.end(); });
  await rig.mkfs();
  rig.mount();

  const upTo = seeded(13);
  const files = new Map<string, Buffer>();
  const p = (name: string): string => join(rig.mnt, name);
  /** One change; where blocks are offline it waits for the agent. */
  const change = async (): Promise<void> => {
    const name = `f${upTo(FILES)}`;
    const old = files.get(name);
    const what = upTo(6);
    const bytes = Buffer.alloc(upTo(SIZE_MAX), `${upTo(1_000_000)} `);
    if (old === undefined || what < 2) {
      await fsp.writeFile(p(name), bytes);
      files.set(name, bytes);
    } else if (what < 4) {
      await fsp.appendFile(p(name), bytes);
      files.set(name, Buffer.concat([old, bytes]));
    } else if (what === 4) {
      await fsp.rename(p(name), p(`${name}-moved`));
      files.set(`${name}-moved`, old);
      files.delete(name);
    } else {
      await fsp.unlink(p(name));
      files.delete(name);
    }
  };
  const offline = async (): Promise<string[]> => {
    const found: string[] = [];
    for (const name of files.keys()) {
      await using file = await openFile(p(name));
      if ((await file.stat()).offlineBlocks > 0n) found.push(name);
    }
    return found;
  };
  let working = true;
  const writer = (async () => {
    while (working) {
      await change();
      await sleep(upTo(100));
    }
  })();
  for (let i = 0; i < KILLS; i++) {
    agent.start();
    await sleep(500 + upTo(LIFE_MS));
    await agent.kill();
  }
  working = false;
  agent.start();
  await writer;
  // Files that stopped changing are released after the next commit.
  let away: string[] = [];
  for (const name of files.keys()) await (await fsp.open(p(name))).close();
  while (away.length < files.size / 2 && agent.isRunning) {
    await sleep(500);
    away = await offline();
  }
  tt.ok(away.length > 0, `${away.length} of ${files.size} files are offline`);
  for (const [name, bytes] of files) {
    tt.ok(bytes.equals(await fsp.readFile(p(name))), `${name}: the same bytes`);
  }

  await agent.kill();
  tt.equal(agent.errors, '', 'the agent logged no error');
  rig.umount();
  tt.strictSame(rig.check(), [], 'check is clean');
});

void t.test('errors on single files', { skip: skipWithoutFuse() }, async (tt) => {
  const rig = new Rig('agent');
  const archive = join(rig.dir, 'archive');
  const agent = new ExampleAgent(rig.mnt, archive);
  tt.teardown(async () => { await agent.kill(); rig.end(); });
  await rig.mkfs();
  rig.mount();
  const p = (name: string): string => join(rig.mnt, name);
  const copyOf = async (name: string): Promise<string> => {
    await using file = await openFile(p(name));
    return join(archive, `${(await file.inode()).ino}.${(await file.stat()).dataVersion}`);
  };
  const released = async (...names: string[]): Promise<void> => {
    sh('sync .', rig.mnt);
    for (const name of names) await until(() => isReleased(p(name)), `${name} is released`);
  };

  const bytes = randomBytes(2 * MIB + 10);
  const damage: Record<string, (copy: string) => void> = {
    short: (copy) => { fs.truncateSync(copy, MIB); },
    long: (copy) => { fs.appendFileSync(copy, 'x'); },
    missing: (copy) => { fs.rmSync(copy); },
    unreadable: (copy) => { sh(`rm ${copy}; mkdir ${copy}`); },
  };
  sh('cp "$(type -P sleep)" sleep; echo text > blocked; mkdir -p home/user; '
    + 'truncate -s 20M sparse; echo end >> sparse', rig.mnt);
  const program = spawn(p('sleep'), ['900']);
  const exited = new Promise((done) => program.on('close', done));
  tt.teardown(() => { program.kill('SIGKILL'); });
  // A directory in its place keeps this file's copy from being written.
  fs.mkdirSync(await copyOf('blocked'));
  const names = [...Object.keys(damage), 'good', 'home/user/old name'];
  for (const name of names) fs.writeFileSync(p(name), bytes);
  agent.start();
  await released('sleep', 'sparse', ...names);
  tt.match(agent.errors, /^cannot archive "blocked": .*EISDIR/);
  tt.equal(await isReleased(p('blocked')), false, 'a file without a copy stays online');
  await agent.kill();
  fs.rmdirSync(await copyOf('blocked'));
  agent.start();
  await released('blocked');
  tt.equal(await fsp.readFile(p('blocked'), 'utf8'), 'text\n', 'it is retried after a restart');

  for (const [name, apply] of Object.entries(damage)) {
    const copy = await copyOf(name);
    apply(copy);
    await tt.rejects(fsp.readFile(p(name)), { code: 'EIO' }, name);
    await until(() => agent.errors.includes(`cannot stage "${name}" from ${copy}: `), 'a message');
    tt.ok(await isReleased(p(name)), 'nothing was staged');
  }
  tt.ok(bytes.equals(await fsp.readFile(p('good'))), 'other readers are served');
  tt.equal(sh('timeout 60 tail -c 4 sparse', rig.mnt), 'end\n');
  tt.equal(rig.must('stat', '-s', 'online_blocks', p('sparse')), '1\n', 'holes are kept');
  tt.equal(program.exitCode ?? program.signalCode, null, 'the released program still runs');
  program.kill('SIGKILL');
  await exited;

  sh('chown 1001:1002 home/user; chmod 2750 home/user; cd home/user; mv old* lost; '
    + 'chown 1001:1003 lost; touch -d @1000000000 lost; chmod 4751 lost; sync .', rig.mnt);
  const attributes = (): string =>
    sh('stat -c "%u %g %a" home home/user; stat -c "%u %g %a %Y" home/user/lost', rig.mnt);
  const before = attributes();
  await until(() => fs.readFileSync(join(archive, 'catalogue'), 'utf8')
    .includes(`"mode":${String(0o4751)}`), 'the catalogue has the new mode');
  sh('rm -r home', rig.mnt);
  await agent.restore('home/user/lost');
  tt.equal(attributes(), before, 'owner, mode and mtime are restored');
  tt.ok(await isReleased(p('home/user/lost')));
  tt.ok(bytes.equals(await fsp.readFile(p('home/user/lost'))));
  await tt.rejects(agent.restore('home/user/lost'), /EEXIST/);
  await tt.rejects(agent.restore('never'), /never is not in the archive/);
  tt.ok(agent.isRunning);
  await agent.kill();
  rig.umount();
  tt.strictSame(rig.check(), [], 'check is clean');
});
