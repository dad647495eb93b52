/**
 * A migration as docs/migrate.md describes it, to an encrypted bucket and to tape: the page's rsync
 * pass, and `archive verify --source`. `archiver/source` has the faults on a simulated volume.
 * The same tree serves `ls --sha256` and `verify --manifest`, with sha256sum(1) as their oracle.
 */
import { execFile, spawn } from 'node:child_process';
import { once } from 'node:events';
import * as fs from 'node:fs';
import { basename, join } from 'node:path';
import { createInterface } from 'node:readline';
import { promisify } from 'node:util';
import t from 'tap';
import { parseExamples } from '../../lib/doc_examples.js';
import type { Result } from '../../lib/mounted.js';
import { sh, skipWithout, skipWithoutFuse } from '../../lib/mounted.js';
import { repoDir } from '../../lib/shared.js';
import { KEYS } from '../codec_rig.js';
import { MockS3 } from '../mock_s3.js';
import { KEYS as S3_KEYS } from '../s3_rig.js';
import { SafetyRig, TIMEOUT_MS } from '../safety_rig.js';
import { bundleProgram, cacheMarker } from '../tape/bundle.js';
import { TapeRig } from '../tape/rig.js';

const FILM_BYTES = 3 << 20;
const skip = skipWithoutFuse() || skipWithout('rsync');
t.setTimeout(TIMEOUT_MS);

const PASS = parseExamples(fs.readFileSync(join(repoDir, 'docs/migrate.md'), 'utf8')).steps
  .find(({ shell }) => shell.includes('rsync -a'))?.shell ?? 'false';

t.test('a migration', { skip, timeout: TIMEOUT_MS }, async (t) => {
  const rig = await SafetyRig.mounted(t);
  const [source, dir] = [rig.path('old'), rig.file('old')];
  const s3 = await new MockS3().start();
  t.teardown(() => { s3.stop(); });
  s3.pageSize = 1000;
  const tape = await TapeRig.labelled(rig.path('tape'), { capacityBytes: 100_000_000 });
  await bundleProgram(tape);

  /** The bucket is served by this process, so a command must not block it. */
  const archive = (...args: string[]): Promise<Result> => new Promise((resolve) => {
    const child = execFile(process.execPath, [rig.program, 'archive', ...args], { env: rig.env },
      (_, out, err) => { resolve({ status: child.exitCode ?? -1, out, err }); });
  });
  const verify = (...options: string[]): Promise<Result> =>
    archive('verify', '--source', source, dir, ...options);
  const inSource = (script: string): string => sh(`set -e; ${script}`, source);
  const pass = (from = source): string => sh(PASS.replace('rsync', 'timeout -s KILL 300 rsync')
    .replace('/mnt/archive/old', dir).replaceAll('/srv/old', from));
  const containers = (): string[] => [...s3.objects.keys()].filter((key) => key.startsWith('p/c/'));

  fs.writeFileSync(rig.path('identity'), KEYS[0].identity, { mode: 0o600 });
  rig.writePolicy({
    cloud: `{s3: "http://127.0.0.1:${s3.port}/bucket/p", keys: ${S3_KEYS}, identity: ${
      rig.path('identity')}, encrypt: [${KEYS[0].recipient}, ${KEYS[1].recipient}]}`,
    tape: `{command: ${tape.program}, sequential: true, compress: gzip}`,
  });
  t.match(await archive('init', '--no-encrypt', '-p', rig.mnt, rig.policy), { status: 0 });
  await cacheMarker(tape);

  fs.mkdirSync(source);
  inSource(`mkdir project; seq 9999 >project/table; head -c ${FILM_BYTES} /dev/urandom >film
    ln film take; ln -s project latest; mkfifo fifo; mknod device c 1 3; : >empty; : >withdrawn
    echo odd >"$(printf 'odd\\377\\n.')"; echo draft >thesis; touch -d @1700000000.1 thesis`);

  await t.test("the page's pass mirrors the source, and stages nothing", async (t) => {
    pass();
    const writes = Number(rig.must('stat', '-s', 'data_version', join(dir, 'film')));
    t.ok(writes <= FILM_BYTES / (32 << 10), `${writes} writes`);
    t.match(await archive('copy', dir), { status: 0 });
    t.match(await archive('release', join(dir, 'film'), join(dir, 'thesis')), { status: 0 });

    // No agent runs, so a pass that reads a released file fails by the timeout.
    inSource('rm withdrawn; mv project moved; echo final >thesis; touch -d @1700000000.9 thesis');
    pass();
    t.strictSame(fs.readdirSync(dir).sort(), fs.readdirSync(source).sort());
    t.notOk(rig.isOffline('old/thesis'));
    t.equal(fs.readFileSync(join(dir, 'thesis'), 'utf8'), 'final\n');
    t.match(await archive('copy', dir), { status: 0 });
  });

  await t.test('an equal tree passes without a download', async (t) => {
    tape.unload();
    tape.resetCounters();
    s3.requests.length = 0;
    t.strictSame(await verify(), { status: 0, err: '', out: '11 same (6 files, 6.0 MiB), 0 differs, '
      + '0 changed, 0 missing, 0 unarchived, 0 exempt, 0 unreadable\n' });

    const ops = s3.requests.filter(({ key }) => key.startsWith('p/c/')).map(({ op }) => op);
    t.strictSame([...new Set(ops)], ['HeadObject']);
    t.hasStrict(tape.counters(), { loads: 0 });
    t.ok(rig.isOffline('old/film'));
  });

  await t.test("the page's pass refuses an empty source", (t) => {
    fs.mkdirSync(rig.path('unmounted'));
    t.throws(() => pass(rig.path('unmounted')));
    t.ok(fs.existsSync(join(dir, 'film')));
    t.end();
  });

  await t.test('another owner or mode is named, with status 4', async (t) => {
    inSource('chown 12 film; chmod +t moved');
    const { status, out } = await verify();
    inSource('chown 0 film; chmod -t moved');
    t.strictSame([status, out.match(/^attributes '.*'/gm)?.sort()],
      [4, ["attributes 'film'", "attributes 'moved'", "attributes 'take'"]]);
  });

  await t.test('an unmounted file system below the source is refused', async (t) => {
    const fstab = rig.path('fstab.cjs');
    fs.writeFileSync(fstab, `const fs = require('node:fs');
      const { readFileSync } = fs;
      fs.readFileSync = (path, ...rest) => (path === '/etc/fstab'
        ? Buffer.from(process.env.FSTAB_LINE) : readFileSync(path, ...rest));
      require('node:module').syncBuiltinESMExports();`);
    const run = (mountPoint: string, options: string): Promise<{ stderr: string }> =>
      promisify(execFile)(process.execPath,
        ['-r', fstab, rig.program, 'archive', 'verify', '--source', source, dir],
        { env: { ...rig.env, FSTAB_LINE: `none ${mountPoint} tmpfs ${options}` } });
    const link = rig.path('link');
    fs.symlinkSync(source, link);
    for (const mountPoint of [`${source}/moved`, `${link}/moved`, `${link}/absent/moved`]) {
      await t.rejects(run(mountPoint, 'defaults'),
        { code: 2, stderr: /moved of the source is not mounted/ });
    }
    t.match((await run(`${source}/moved`, 'ro,noauto')).stderr, /warning: .*moved .* not mounted/);
  });

  const fastClock = rig.path('fast_clock.cjs');
  fs.writeFileSync(fastClock,
    'const now = performance.now.bind(performance); performance.now = () => now() * 1000;');

  await t.test('a log gets progress lines', async (t) => {
    const run = promisify(execFile)(process.execPath,
      ['-r', fastClock, rig.program, 'archive', 'verify', '--source', source, dir], { env: rig.env });
    t.match((await run).stderr, /^[\d.]+ \w*B of the source read/m);
  });

  const hangs = [['moved/table', 'SIGINT'], ['moved', 'SIGTERM'], [source, 'SIGTERM']] as const;
  for (const [path, signal] of hangs) {
    await t.test(`a hung open of ${basename(path)} is named, and ends with ${signal}`, async (t) => {
      const hang = rig.path('hang.cjs');
      fs.writeFileSync(hang, `const fs = require('node:fs');
        const { open, openSync } = fs;
        const hangs = (path) => String(path).endsWith('/${basename(path)}') &&
          !String(path).startsWith('${rig.mnt}');
        fs.open = (path, ...rest) => hangs(path) || open(path, ...rest);
        fs.openSync = (path, ...rest) => hangs(path)
          ? Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0) : openSync(path, ...rest);
        require('node:module').syncBuiltinESMExports();`);
      const child = spawn(process.execPath,
        ['-r', fastClock, '-r', hang, rig.program, 'archive', 'verify', '--source', source, dir],
        { env: rig.env, timeout: 60_000, killSignal: 'SIGKILL' });
      const exit = once(child, 'exit');

      // With the fast clock, an entry that is only slow can be named once or twice.
      let warnings = 0;
      for await (const line of createInterface(child.stderr)) {
        if (line.endsWith(`waiting for '${path}'`) && ++warnings === 5) child.kill(signal);
      }
      t.strictSame(await exit, [null, signal]);
    });
  }

  await t.test('differences are listed', async (t) => {
    inSource(`cp -a . ../saved; cp -a film new; rm device fifo; mknod device c 1 5; mknod fifo c 0 0
      printf X | dd of=thesis conv=notrunc status=none; touch -r ../saved/thesis thesis
      : >"$(printf 'new\\377')"`);
    const { status, out } = await verify();
    t.equal(status, 1);
    t.strictSame(out.trimEnd().split('\n').sort(), [
      '8 same (5 files, 6.0 MiB), 1 differs, 2 changed, 2 missing, 0 unarchived, 0 exempt, 0 unreadable',
      "changed    'device': it has another device number",
      "changed    'fifo': it has another type",
      "differs    'thesis'",
      "missing    'new'",
      "missing    'new\\xff'",
    ]);

    const lines = (await verify('--json')).out.trimEnd().split('\n').map((line) => JSON.parse(line) as object);
    t.hasStrict(lines.pop(), { passed: false, same: 8, differs: 1, files: 5, catalogue_error: null });
    t.equal(lines.length, 5);
    t.strictSame(lines.find((line) => 'path_base64' in line),
      { outcome: 'missing', path: 'new\ufffd', path_base64: 'bmV3/w==', reason: null });
    sh(`rm -r ${source}; mv saved ${source}`, rig.dir);
  });

  await t.test('a comparison that proves nothing cannot run', async (t) => {
    fs.mkdirSync(rig.path('unmounted'), { recursive: true });
    fs.mkdirSync(rig.file('other'));
    const refusals: [args: string[], RegExp][] = [
      [[rig.path('unmounted'), dir], /has no files; is it mounted/],
      [[rig.file('other'), dir], /is in the volume itself/],
      [[rig.path('absent'), dir], /cannot open '.*absent': No such file/],
      [[source, join(dir, 'thesis')], /is not a directory of the volume/],
      [[source, dir, '--online'], /either --online or --source/],
      [[rig.path('absent'), '--source', source, dir], /give --source once/],
      [[source], /give the one directory/],
    ];
    for (const [args, err] of refusals) {
      t.match(await archive('verify', '--source', ...args), { status: 2, out: /^$/, err });
    }
  });

  await t.test('a directory in another mount of the volume is no source', async (t) => {
    const second = rig.path('second');
    fs.mkdirSync(second);
    rig.must('mount', '-o', `metadev_path=${rig.meta}`, rig.data, second);
    const result = await archive('verify', '--source', join(second, 'old/moved'), dir);
    rig.must('umount', second);
    t.match(result, { status: 2, err: /is in the volume itself/ });
  });

  const manifest = rig.path('SHA256SUMS');
  const check = (...args: string[]): Promise<Result> => archive('verify', '--manifest', ...args);

  await t.test('a manifest is printed and checked without a download', async (t) => {
    const odd = String.raw`echo odd >$'back\\slash\r'`;
    sh(`${odd}; cd ${dir}; ${odd}`, source);
    t.match(await archive('copy', dir), { status: 0 });
    s3.requests.length = 0;

    sh(`${process.execPath} ${rig.program} archive ls --sha256 . >own; mv own ${manifest}`, dir);
    inSource(`sha256sum --check --strict ${manifest}
      find . -type f -exec sha256sum {} + | sort | cmp - <(sort ${manifest})`);
    t.match(await check(manifest, dir), { status: 0, err: /^$/, out: /^7 same \(7 files, 6.0 MiB\), 0/ });

    const ops = s3.requests.filter(({ key }) => key.startsWith('p/c/')).map(({ op }) => op);
    t.strictSame([...new Set(ops)], ['HeadObject']);
    t.ok(rig.isOffline('old/film'));
  });

  await t.test('the exceptions of a manifest are listed', async (t) => {
    sh('mkdir bag bag/data; : >bag/bagit.txt; echo a | tee bag/data/{100%,changed,open,../../outside}', rig.mnt);
    const bag = rig.file('bag');
    t.match(await archive('copy', bag, rig.file('outside')), { status: 0 });
    sh(`echo a >data/new; sum=$(echo a | sha256sum | cut -c -64)
      printf "$sum %s\\r\\n" data/{100%25,gone,new,open} ../outside ${rig.file('outside')} >manifest-sha256.txt
      echo b | sha256sum | sed s,-,data/changed, >>manifest-sha256.txt`, bag);

    await using writer = await fs.promises.open(join(bag, 'data/open'), 'r+');
    const [checked, listed] =
      [await check(join(bag, 'manifest-sha256.txt')), await archive('ls', '--sha256', join(bag, 'data'))];
    await writer.close();
    t.strictSame([checked.status, checked.out.trimEnd().split('\n')], [1, [
      "missing    'data/gone'",
      "unarchived 'data/new': it has no copy yet",
      "unarchived 'data/open': it is open for writing",
      "missing    '../outside': it is outside the directory that is checked",
      `missing    '${rig.file('outside')}': it is outside the directory that is checked`,
      "changed    'data/changed': it has another SHA-256",
      '1 same (1 file, 2 B), 1 changed, 3 missing, 2 unarchived, 0 unreadable, 0 unchecked',
    ]]);
    t.strictSame([listed.status, listed.out.match(/[^/\n]+$/gm)], [1, ['100%', 'changed']]);
    t.match(listed.err, /new': not listed: it has no copy yet\n.*open': not listed: it is open/);
  });

  await t.test('an offline sparse file needs --read, and is not staged', async (t) => {
    const sparse = rig.file('sparse');
    const out = sh(`echo head >${sparse}; truncate -s 20M ${sparse}; sha256sum ${sparse} | tee ${manifest}`);
    t.match(await archive('copy', sparse), { status: 0 });
    t.match(await archive('release', sparse), { status: 0 });

    t.match(await archive('ls', '--sha256', sparse), { status: 4, out: /^$/, err: /sparse': .*add --read/ });
    t.match(await check(manifest), { status: 4, out: /^unchecked .*sparse': .*add --read/ });
    t.match(await archive('ls', '--sha256', '--read', sparse), { status: 0, out });
    t.match(await check(manifest, '--read'), { status: 0 });
    t.equal(rig.must('stat', '-s', 'online_blocks', sparse).trim(), '0');

    fs.appendFileSync(manifest, 'truncated');
    t.match(await check(manifest, '--read'), { status: 2, err: /line 2 is not a checksum/ });
    inSource(`sha256sum film >${manifest}`);
    t.match(await check(manifest), { status: 2, err: /give the directory that has its files/ });
  });

  await t.test('a tape target that cannot be listed fails the comparison', async (t) => {
    tape.deleteIndex();
    t.match(await archive('verify', '--source', join(source, 'moved'), join(dir, 'moved')),
      { status: 1, err: /the catalogue on tape is not up to date/ });
  });

  await t.test('a container that the bucket has lost fails its files', async (t) => {
    s3.objects.delete(containers().sort()[0] ?? '');
    t.match(await verify(), { status: 1, out: /^unarchived 'film': its copy on cloud is missing$/m });
  });
});
