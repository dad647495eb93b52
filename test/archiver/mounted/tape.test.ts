/**
 * The archive manager with `scoutfs tape` on a fake library: encrypted copies on several
 * cartridges, the order of a recall, an absent cartridge, and a rebuild from the tapes alone.
 */
import { spawnSync } from 'node:child_process';
import { createHash } from 'node:crypto';
import { once } from 'node:events';
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { MARKER_KEY } from '../../../host/archiver.js';
import { KEYS } from '../codec_rig.js';
import { SafetyRig, TIMEOUT_MS } from '../safety_rig.js';
import { nightly, skipWithoutFuse } from '../../lib/mounted.js';
import { until } from '../../lib/until.js';
import { bundleProgram, cacheMarker } from '../tape/bundle.js';
import { TapeRig } from '../tape/rig.js';

const CARTRIDGES = nightly() ? 3 : 2;
const CONTAINERS = 2 * CARTRIDGES;
const FILES = nightly() ? 2000 : 80;
/** The first recall alternately takes and omits this many files. */
const RUN_FILES = nightly() ? 100 : 20;
/** Two files that the first recall omits, on the first and the second cartridge. */
const [ON_FIRST, ON_SECOND] = nightly() ? ['f0102', 'f0105'] : ['f0020', 'f0023'];
/** Two containers fit on a cartridge. */
const FILE_BYTES = CONTAINERS * 1_000_000 / FILES;
t.setTimeout(TIMEOUT_MS);

const contentsOf = (name: string): Buffer =>
  createHash('shake256', { outputLength: FILE_BYTES }).update(name).digest();

/** Changes a byte in the middle of these bytes, wherever a cartridge has them. */
function corruptOnTape({ libraryDir }: TapeRig, bytes: Buffer): void {
  const entries = fs.readdirSync(libraryDir, { recursive: true, withFileTypes: true });
  const paths = entries.filter((e) => e.isFile()).map((e) => join(e.parentPath, e.name));
  const path = paths.find((each) => fs.readFileSync(each).includes(bytes));
  if (path === undefined) throw new Error('no cartridge has the object');

  const medium = fs.readFileSync(path);
  const at = medium.indexOf(bytes) + (bytes.length >> 1);
  medium.writeUInt8(medium.readUInt8(at) ^ 1, at);
  fs.writeFileSync(path, medium);
}

t.test('an archive on tape', { skip: skipWithoutFuse(), timeout: TIMEOUT_MS }, async (t) => {
  const rig = await SafetyRig.mounted(t);
  const tape = await TapeRig.labelled(rig.path('tape'), { capacityBytes: 3_000_000 });
  await bundleProgram(tape);
  fs.writeFileSync(rig.path('identity'), KEYS[0].identity, { mode: 0o600 });
  rig.writePolicy({ tape: `{command: ${tape.program}, sequential: true, compress: gzip, identity: ${
    rig.path('identity')}, encrypt: [${KEYS[0].recipient}, ${KEYS[1].recipient}],
    dumps: {keep: 2}}` });
  rig.mustArchive('init', rig.policy);
  await cacheMarker(tape);
  // Neighbours by name are in different containers.
  const names = Array.from({ length: FILES }, (_, i) => `f${String(i).padStart(4, '0')}`);
  for (let round = 0; round < CONTAINERS; round++) {
    for (const name of names.filter((_, i) => i % CONTAINERS === round)) {
      fs.writeFileSync(rig.file(name), contentsOf(name));
    }
    rig.mustArchive('copy', rig.mnt);
  }
  rig.mustArchive('release', rig.mnt);
  const wrong = (some: string[]): string[] =>
    some.filter((name) => !fs.readFileSync(rig.file(name)).equals(contentsOf(name)));
  const wanted = names.filter((_, i) => Math.floor(i / RUN_FILES) % 2 === 0);

  await t.test('scattered files are recalled in the order of the tapes', async (t) => {
    tape.unload();
    tape.resetCounters();
    rig.mustArchive('stage', ...wanted.toReversed().map((name) => rig.file(name)));
    t.hasStrict(tape.counters(), { loads: CARTRIDGES, backwardMotions: 0 });
    t.strictSame([wanted.length, wrong(wanted)], [FILES / 2, []]);
  });

  await t.test('a missing cartridge is reported, and delays only its own files', async (t) => {
    tape.remove('A00001');
    const exited = once(rig.start('stage', rig.file(ON_FIRST), rig.file(ON_SECOND)), 'exit');
    await until(() => !rig.isOffline(ON_SECOND), 'the other file is staged', TIMEOUT_MS);
    t.ok(rig.isOffline(ON_FIRST));
    t.match((await tape.run(['status'])).stdout.toString(), /wait.*A00001|A00001.*wait/i);
    t.match(rig.mustArchive('status'), { targets: [{ bad_copies: 0 }] });
    tape.insert('A00001');
    t.strictSame(await exited, [0, null]);
    t.strictSame(wrong([ON_FIRST, ON_SECOND]), []);
  });

  await t.test('the tapes and the second identity rebuild the volume', async (t) => {
    rig.must('dump-metadata', '--online', '--upload', rig.meta, rig.path('dump'));
    await rig.wipe();
    tape.deleteIndex();
    fs.writeFileSync(rig.path('identity'), KEYS[1].identity);
    t.equal((await tape.run(['scan'])).status, 0);
    rig.mustArchive('dumps', '--policy', rig.policy, '--fetch', 'latest', '--to', rig.path('back'));
    t.ok(fs.readFileSync(rig.path('back')).equals(fs.readFileSync(rig.path('dump'))));
    rig.mustArchive('rebuild', rig.policy);
    rig.mustArchive('stage', rig.mnt);
    t.strictSame(wrong(names), []);
  });
});

t.test('evidence from tape', { skip: skipWithoutFuse(), timeout: TIMEOUT_MS }, async (t) => {
  const rig = await SafetyRig.mounted(t);
  const tape = await TapeRig.labelled(rig.path('tape'));
  await bundleProgram(tape);
  rig.writePolicy({ tape: `{command: ${tape.program}, sequential: true, dumps: {keep: 2}}` });
  rig.mustArchive('init', rig.policy);
  await cacheMarker(tape);
  fs.writeFileSync(rig.file('file'), contentsOf('file'));
  rig.mustArchive('copy', rig.file('file'));
  rig.mustArchive('kit', rig.path('kit'));
  const drill = (): object =>
    rig.scoutfs('recover', '--drill', '--images', rig.dir, rig.path('kit'));

  await t.test('a drill does not pass with a stale index', async (t) => {
    fs.cpSync(tape.indexDir, rig.path('backup'), { recursive: true });
    fs.writeFileSync(rig.file('later'), contentsOf('later'));
    rig.mustArchive('copy', rig.file('later'));
    tape.deleteIndex();
    fs.renameSync(rig.path('backup'), tape.indexDir);

    t.match(drill(), { status: 1, err: /is older than cartridge A00001/ });
    t.equal((await tape.run(['scan'])).status, 0);
  });

  await t.test('a second host creates no index beside a running agent', async (t) => {
    const config = rig.path('other', 'tape.yaml');
    fs.mkdirSync(rig.path('other'));
    fs.writeFileSync(config,
      fs.readFileSync(tape.configPath, 'utf8').replace(tape.indexDir, rig.path('other', 'index')));
    const scanOnOther = (): object => spawnSync('unshare', ['--uts', 'sh', '-c',
      'echo other >/proc/sys/kernel/hostname; exec "$@"', 'sh', tape.program, 'scan', '-c', config],
    { env: rig.env, encoding: 'utf8' });

    const agent = rig.start('run');
    const exited = once(agent, 'exit');
    await until(() => (rig.archive('status').json['agents'] as object[]).length > 0, 'an agent');
    t.match(scanOnOther(), { status: 75, stderr: /uses target tape with an index/ });
    agent.kill();
    await exited;
    t.match(scanOnOther(), { status: 0 }, 'as after a disaster');
  });

  await t.test('a file is not released to a missing cartridge', async (t) => {
    tape.remove('A00001');
    t.match(rig.archive('release', rig.file('file')), { status: 1, err: /A00001 has left/ });
    t.notOk(rig.isOffline('file'));

    t.equal((await tape.run(['export', 'A00001'])).status, 0);
    rig.mustArchive('release', rig.file('file'));
    tape.insert('A00001');
  });

  await t.test('objects that are corrupt only on tape are found, and written again', async (t) => {
    rig.must('dump-metadata', '--online', '--upload', rig.meta, rig.path('dump'));
    corruptOnTape(tape, fs.readFileSync(rig.path('dump')).subarray(0, 1024));
    const parts = (await tape.run(['list', 'n/0'])).stdout.toString().match(/^\S+/gm) ?? [];
    t.ok(parts.length > 0);
    for (const key of [MARKER_KEY, ...parts]) {
      corruptOnTape(tape, (await tape.run(['get', key])).stdout);
    }

    const err = /scoutfs-archive\.json .*tape scan[^]*\.dump .*tape scan[^]*n\/0/;
    t.match(drill(), { status: 1, err });
    t.match(rig.archive('dumps', '--verify'), { status: 1 });
    t.match(rig.archive('verify'), { status: 1, err });
    const again = rig.archive('verify');
    t.match(again, { status: 1, json: { catalogue: { corrupt: 0 } } }, 'it has replaced the parts');
    await tape.run(['scan']);
    t.match(drill(), { status: 0 });

    await rig.wipe();
    tape.deleteIndex();
    await tape.run(['scan']);
    rig.mustArchive('rebuild', rig.policy);
    rig.mustArchive('stage', rig.mnt);
    t.ok(fs.readFileSync(rig.file('file')).equals(contentsOf('file')));
  });
});
