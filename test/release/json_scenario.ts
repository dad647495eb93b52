/**
 * Runs every command that has `--json` on a real volume, and collects the keys that it prints.
 *
 * Invariants
 *   - it only runs the program and edits files. Tape needs the fake library of this checkout.
 *   - lists have entries and optional parts are present, where a user can cause that in a few
 *     steps. A step may be added but not removed, because the snapshots rely on its keys.
 */
import type { ChildProcess } from 'node:child_process';
import { spawn, spawnSync } from 'node:child_process';
import { once } from 'node:events';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { TapeRig } from '../archiver/tape/rig.js';
import { Rig, freePort, sh } from '../lib/mounted.js';
import { META_BLOCK_BYTES, flipBit, zeroMetadata } from '../lib/image_faults.js';
import { until } from '../lib/until.js';
import type { JsonKeys } from './json_keys.js';
import { addKeys } from './json_keys.js';

type Output = Record<string, unknown>;

const GIB = 1024 ** 3;
/** The entry for the object that any command prints when it fails. */
const FAILURE = '(failure)';

class Recorder extends Rig {
  readonly keys: JsonKeys = {};
  private readonly children: ChildProcess[] = [];

  /** A path beside the mount point. */
  path(name: string): string {
    return join(this.dir, name);
  }

  /** A path in the volume. */
  file(name: string): string {
    return join(this.mnt, name);
  }

  override get env(): NodeJS.ProcessEnv {
    return { ...super.env, SCOUTFS_MOUNT_PATH: this.mnt };
  }

  /** Any exit status will do, but the command must print a result. */
  json(command: string, ...args: string[]): Output[] {
    const { status, out, err } = this.scoutfs(...command.split(' '), ...args, '--json');
    if (status !== 0 && out === '') throw new Error(`${command}: status ${status}: ${err}`);
    return this.record(command, out);
  }

  record(command: string, text: string): Output[] {
    const outputs = text.split('\n').filter((l) => l !== '').map((l) => JSON.parse(l) as Output);
    for (const output of outputs) {
      if ('error' in output && command !== FAILURE) throw new Error(`${command}: ${text}`);
      addKeys(this.keys, command, output);
    }
    return outputs;
  }

  start(program: string, ...args: string[]): ChildProcess {
    const child = spawn(program, args, { env: this.env, stdio: ['pipe', 'pipe', 'ignore'] });
    this.children.push(child);
    return child;
  }

  /** Starts a command that runs until it gets a signal. */
  serve(...args: string[]): ChildProcess {
    return this.start(process.execPath, this.program, ...args);
  }

  async stopAll(): Promise<void> {
    for (const child of this.children.splice(0)) {
      if (child.exitCode !== null || child.signalCode !== null) continue;
      child.kill();
      await once(child, 'exit');
    }
  }
}

async function firstLine(child: ChildProcess): Promise<string> {
  let text = '';
  child.stdout?.on('data', (bytes: Buffer) => { text += bytes.toString(); });
  await until(() => text.includes('\n'), child.spawnargs.join(' '));
  return text.slice(0, text.indexOf('\n'));
}

async function slot(): Promise<string[]> {
  return ['-Q', `0,127.0.0.1,${await freePort()}`];
}

async function createVolume(r: Recorder): Promise<void> {
  r.makeImages();
  r.json('mkfs', '-A', '-V', '1', ...await slot(), r.meta, r.data);
  r.json('change-format-version', '--offline', '-V', '2', r.meta, r.data);
  r.json('change-quorum-config', '--offline', ...await slot(), r.meta);
  r.json('prepare-empty-data-device', '--check', r.meta);
  r.json('prepare-empty-data-device', r.meta, r.data);
  for (const action of ['on', 'status', 'off']) r.json('sync-log', action, r.meta, r.data);
  r.json('mount', ...r.mountArgs().slice(1));
}

async function fileCommands(r: Recorder): Promise<void> {
  sh(`seq 20000 | tee file donor >../saved; touch new receiver $'\\xff'
    for tag in hide.a srch.b totl.c.1.2.3; do setfattr -n scoutfs.$tag -v 1 file; done
    setfattr -n scoutfs.hide.indx.d.1.2 file; sync .`, r.mnt);
  const file = r.file('file');
  const ino = String(fs.statSync(file).ino);
  const oddIno = String(fs.statSync(Buffer.from(r.file('\xff'), 'latin1')).ino);
  const version = r.must('stat', '-s', 'data_version', file).trim();
  for (const command of ['stat', 'get-attr-x', 'get-fiemap', 'list-hidden-xattrs']) {
    r.json(command, file);
  }
  for (const command of ['df', 'statfs', 'read-xattr-totals', 'read-xattr-index', 'watch']) {
    r.json(command);
  }
  r.json('watch', '--index', 'meta');
  r.json('search-xattrs', 'scoutfs.srch.b');
  for (const command of ['get-referring-entries', 'ino-path']) {
    for (const each of [ino, oddIno]) r.json(command, each);
  }
  r.json('walk-inodes', 'meta_seq', '0', '1000000');
  r.json('get-allocated-inos', '--ino', '0');
  r.json('set-attr-x', '--project_id', '7', file);
  r.json('move-blocks', '-f', '0', '-l', '4096', '-t', '0', r.file('donor'), r.file('receiver'));
  r.json('setattr', '-V', '1', '-s', '8192', '--offline', r.file('new'));
  r.json('punch-offline', '--offset', '0', '--length', '8192', '-V', '1', r.file('new'));
  r.json('release', '-V', version, file);
  r.start('cat', file);
  await until(() => r.json('data-waiting', '--inode', '0', '--block', '0').length > 0, 'a waiter');
  r.json('data-wait-err', '-I', ino, '-V', version, '-F', '0', '-C', '1M', '-O', 'read', '-E-5');
  await r.stopAll();
  r.json('stage', '-V', version, r.path('saved'), file);
  r.record(FAILURE, r.scoutfs('stat', r.file('missing'), '--json').out);
}

function quotaCommands(r: Recorder): void {
  const rule = '7 13,L,- 15,L,- 17,L,- I 33 -';
  r.json('quota-add', '-p', r.mnt, '--rule', rule);
  r.json('quota-list', '-p', r.mnt);
  r.json('quota-del', '-p', r.mnt, '--rule', rule);
  r.record('quota-restore', spawnSync(process.execPath,
    [r.program, 'quota-restore', '-p', r.mnt, '--json'],
    { env: r.env, encoding: 'utf8', input: `${rule}\n` }).stdout);
  r.json('quota set', '--user', '1000', '--files', '1000', '--bytes', '1G');
  r.json('quota report');
  r.json('quota remove', '--user', '1000');
  r.json('quota-wipe', '-p', r.mnt);
}

async function hostCommands(r: Recorder): Promise<void> {
  await firstLine(r.start('sh', '-c', 'exec 9<"$0"; flock 9; echo; exec cat', r.file('file')));
  r.json('cluster', r.mnt);
  r.json('counters', r.control);
  r.json('doctor', r.mnt);
  r.json('scrub', r.mnt);
  r.json('check', '--online', r.meta, r.data);
  r.json('dump-metadata', '--online', r.meta, r.path('online-dump'));
  r.json('report', r.path('report.tar.gz'));
  r.record('dashboard', await firstLine(r.serve('dashboard', r.mnt, '--json')));
  await r.stopAll();
  fs.truncateSync(r.data, 5 * GIB);
  r.json('resize-devices', '--data-size', '5G');
  for (const options of [[], ['--add'], ['--list'], ['--retire']]) {
    r.json('keygen', r.path('key'), ...options);
  }
  for (const options of [[], ['--remove']]) {
    r.json('install-helpers', '--prefix', r.path('prefix'), ...options);
  }
  // A real run would change the host.
  r.json('setup', '--dry-run', '--images', r.path('images'), '--size', '1G', '--kit',
    r.path('setup.kit'), '--target', r.path('setup-target'), r.path('setup-mnt'));
}

/** @returns the path of the policy */
function writePolicy(r: Recorder, ...targets: string[]): string {
  fs.writeFileSync(r.path('policy'), `
    targets: {${targets.map((name) => `${name}: {folder: "${r.path(name)}"}`).join(', ')}}
    rules:
      - {match: "*.tmp", copies: []}
      - {larger: 1T, smaller: 2T, uid: 1, gid: 1, project: 1, copies: [], release: never}
      - {copies: [${targets.join(', ')}]}
    after: 0s
    release: {idle: 1y}
    quotas: on`);
  return r.path('policy');
}

async function archiveCommands(r: Recorder): Promise<void> {
  const [file, exempt] = [r.file('file'), r.file('exempt.tmp')];
  sh('seq 10 >exempt.tmp', r.mnt);
  r.json('archive init', writePolicy(r, 'near', 'far'));
  r.json('archive policy');
  r.json('archive policy', '--dry-run');
  r.json('archive copy', file, exempt, r.file('missing'));
  r.json('archive run', '--once');
  r.json('archive pin', '--for', '1d', file, r.file('missing'));
  r.json('archive pins');
  r.json('archive pins', '--files');
  r.json('archive ls', r.mnt);
  r.json('archive unpin', file, r.file('missing'));
  r.json('archive du', r.mnt);
  r.json('archive versions', file);
  r.json('archive release', file, exempt);
  r.json('archive stage', '--no-wait', file);
  r.json('archive queue');
  r.json('archive cancel', file, r.file('missing'));
  r.json('archive stage', file, r.file('missing'));
  r.json('archive stage', '--no-wait', file);
  r.json('archive restore', r.mnt, '--to', r.path('restored'));
  r.json('archive adopt');
  r.json('quota report');
  r.serve('archive', 'run');
  await until(() => (r.json('archive status')[0]?.['agents'] as object[]).length > 0, 'an agent');
  await r.stopAll();
  r.json('archive policy', writePolicy(r, 'near', 'far', 'third'));
  r.json('archive run', '--once');
}

/** With a corrupt dump on one target, and then with that target down. */
function kitCommands(r: Recorder): void {
  const kit = r.path('kit');
  const upload = (): unknown => r.json('dump-metadata', '--online', '--upload', r.meta, `${kit}.dump`);
  r.json('archive kit', kit);
  upload();
  r.json('recover', '--drill', kit, '--images', r.dir);
  sh('truncate -s 1 third/d/*.dump', r.dir);
  r.json('archive dumps', '--verify');
  fs.renameSync(r.path('third'), r.path('gone'));
  upload();
  r.json('archive kit', '--check', kit);
  r.json('archive dumps', '--fetch', 'latest', '--to', r.path('fetched'));
  fs.renameSync(r.path('gone'), r.path('third'));
  // The directory targets have no file to install.
  fs.writeFileSync(kit, `scoutfs recovery kit 1
    [policy]
    | targets: {far: {s3: "http://127.0.0.1/bucket", keys: "${kit}.keys"}}
    [keys ${kit}.keys]
    | dummy:dummy
    sha256: edited`);
  r.json('archive kit', '--install', kit);
}

function conflictCommands(r: Recorder): void {
  const before = `@${(Date.now() / 1000).toFixed(3)}`;
  sh('echo in-conflict >conflict', r.mnt);
  r.json('archive run', '--once');
  r.json('archive diff', before, r.mnt);
  flipBit(r.data, 'in-conflict');
  r.json('archive verify', '--online');
  sh("mkdir source; : >source/$'absent\\xff'; : >source/conflict", r.dir);
  r.json('archive verify', '--source', r.path('source'), r.mnt);
  r.json('archive status');
  r.json('archive resolve', r.file('conflict'), '--keep', 'disk');
  r.json('archive run', '--once');
  fs.rmSync(r.file('conflict'));
  r.json('archive purge', r.file('conflict'));
}

/** With a blank cartridge, and an absent one that a reader needs. */
async function tapeCommands(r: Recorder): Promise<void> {
  const tape = new TapeRig(r.path('tape'), { mailSlots: 1 });
  const json = async (verb: string, ...args: string[]): Promise<void> => {
    r.record(`tape ${verb}`, (await tape.run([verb, ...args, '--json'])).stdout.toString());
  };
  await json('label', 'A00001', 'A00002');
  await tape.run(['put', 'c/1'], Buffer.from('data'));
  tape.remove('A00001');
  await tape.run(['get', 'c/1']);
  await json('status');
  await json('scan');
  await json('forget', '--force', 'A00001');
  await json('export', 'A00002');
  await json('import');
  await tape.run(['put', 'c/2'], Buffer.from('data'));
  await tape.run(['delete', 'c/2']);
  await json('reclaim', 'A00002');
}

/** A target that is down, and a released file whose copies are all corrupt. */
function archiveFaults(r: Recorder): void {
  const lost = r.file('lost');
  sh('yes unique | head -100 >lost', r.mnt);
  r.json('archive copy', lost);
  r.json('archive release', lost);
  sh('sed -i s/^unique/UNIQUE/ */c/*.tar; echo >near/c/1.unknown.tar', r.dir);
  r.json('archive stage', '--no-wait', lost);
  r.json('archive run', '--once');
  fs.renameSync(r.path('third'), r.path('gone'));
  r.json('archive verify');
  r.json('archive ls', lost);
  sh('seq 10 >later', r.mnt);
  r.json('archive run', '--once');
  r.json('archive status');
  r.json('archive restore', r.file('later'), '--to', r.path('later'));
  r.json('archive policy', r.path('policy'));
  fs.unlinkSync(lost);
  r.json('archive policy', writePolicy(r, 'near', 'far'));
  r.json('archive forget', 'third');
  r.json('archive sweep', '--dry-run');
}

async function recoveryCommands(r: Recorder): Promise<void> {
  const dump = r.path('dump');
  const kit = r.path('recover.kit');
  r.json('print', r.meta);
  r.json('restart', r.mnt);
  r.json('archive kit', kit);
  r.json('umount', r.mnt);
  // A real run would change the host.
  r.json('recover', '--dry-run', kit, '--images', r.path('images'), '--size', '1G',
    r.path('recover-mnt'));
  r.json('check', r.meta, r.data);
  r.json('print', r.meta);
  r.json('repair', r.meta, r.data);
  r.json('dump-metadata', r.meta, dump);
  r.mount();
  sh('seq 10 >after-the-dump', r.mnt);
  r.json('archive run', '--once');
  r.umount();
  r.json('load-metadata', '--force', '--offline', dump, r.meta, r.data);
  r.mount();
  r.json('archive adopt');
  r.json('archive takeover');
  r.json('recover', '--discard', '--dry-run', r.mnt);
  r.umount();
  await r.mkfs();
  r.mount();
  r.json('archive rebuild', r.path('policy'));
  r.umount();
}

/** On a new volume, so that the losses do not depend on the archive manager's files. */
async function repairCommands(r: Recorder): Promise<void> {
  await r.mkfs();
  r.mount();
  sh('touch file{1..600}; setfattr -n user.lost-leaf file300', r.mnt);
  r.umount();
  zeroMetadata(r.meta, 'user.lost-leaf', META_BLOCK_BYTES);
  r.json('check', r.meta, r.data);
  r.json('repair', r.meta, r.data);
}

async function demo(r: Recorder): Promise<void> {
  const [result] = r.json('demo', r.path('demo'), '--port', String(await freePort()));
  r.must('umount', String(result?.['dir']));
}

/** @param program the `scoutfs` program of a release */
export async function recordJsonKeys(program: string): Promise<JsonKeys> {
  const r = new Recorder('json');
  r.program = program;
  try {
    await createVolume(r);
    await fileCommands(r);
    quotaCommands(r);
    await hostCommands(r);
    await archiveCommands(r);
    kitCommands(r);
    conflictCommands(r);
    archiveFaults(r);
    await recoveryCommands(r);
    await repairCommands(r);
    await tapeCommands(r);
    await demo(r);
    return r.keys;
  } finally {
    await r.stopAll();
    r.end();
  }
}
