/**
 * The memory, folder and command targets, and streaming to several targets at once.
 */
import { spawnSync } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Test } from 'tap';
import t from 'tap';
import { startPuts } from '../../host/archiver/targets/fan_out.js';
import { MARKER_KEY, withMarker, writeMarker } from '../../host/archiver/targets/marker.js';
import type { Target } from '../../host/archiver/targets/target.js';
import { UnavailableError, collect } from '../../host/archiver/targets/target.js';
import type { TargetIo } from '../../host/env/archive_io.js';
import { realTargetIo } from '../../host/env/archive_io.js';
import { realClock } from '../../host/env/clock.js';
import { repoDir, tempDir } from '../lib/shared.js';
import {
  MIB, chunked, conformance, listed, noise, outcome, targetOf, toArray,
} from './conformance.js';
import { MemoryTarget } from './memory_target.js';

function directory(t: Test): string {
  const { dir, remove } = tempDir('target');
  t.teardown(remove);
  return dir;
}

function script(t: Test, body: string, options = ''): Target {
  const path = join(directory(t), 'the $program; x');
  fs.writeFileSync(path, `#!/bin/bash\n${body}\n`, { mode: 0o755 });
  const target = targetOf(`{command: "${path}"${options}}`);
  t.teardown(() => { target.close(); });
  return target;
}

/** Real files, except that one method of every open file is replaced. */
function withFileMethod(method: 'write' | 'read' | 'sync', replacement: () => Promise<unknown>):
TargetIo {
  const open: TargetIo['files']['open'] = async (...args) =>
    Object.assign(await fs.promises.open(...args), { [method]: replacement });
  return { ...realTargetIo, files: { ...fs.promises, open } };
}

function failWith(code: string): () => Promise<never> {
  return () => Promise.reject(Object.assign(new Error(`${code}: injected, call`), { code }));
}

t.test('memory: conformance', (t) => conformance(t, new MemoryTarget('t')));
t.test('folder: conformance', (t) => conformance(t, targetOf(`{folder: ${directory(t)}}`)));
t.test('command: conformance of the example program', (t) => {
  process.env['STORE_ROOT'] = directory(t);
  fs.mkdirSync(join(process.env['STORE_ROOT'], 't'));
  return conformance(t, targetOf(`{command: "${repoDir}/examples/command-target.sh"}`));
});

t.test('folder: an absent or unmounted directory is down and is not written to', async (t) => {
  const root = join(directory(t), 'store');
  const target = targetOf(`{folder: ${root}}`);
  for (const call of [() => target.put('c/x', []), () => target.put('x', []),
    () => target.stat('c/x'), () => listed(target, ''), () => target.delete('c/x')]) {
    t.match(await outcome(call()), /^down: .*store does not exist/);
  }
  fs.mkdirSync(root);
  await writeMarker(target, 'id', '');
  const guarded = withMarker(target, 'id');
  await guarded.put('c/x', [Buffer.from('x')]);
  t.equal(fs.statSync(join(root, 'c/x')).mode & 0o777, 0o600);
  fs.renameSync(root, `${root}.away`);
  fs.mkdirSync(root);
  t.match(await outcome(collect(guarded.get('c/x'))), /^down/);
  t.match(await outcome(guarded.put('c/y', [])), /^down/);
  t.strictSame(fs.readdirSync(root), []);
});

t.test('folder: write errors are classified and leave nothing behind', async (t) => {
  const root = directory(t);
  for (const [method, code, kind] of [['write', 'ENOSPC', 'full'], ['sync', 'EDQUOT', 'full'],
    ['sync', 'EIO', 'down'], ['write', 'EROFS', 'refused']] as const) {
    const target = targetOf(`{folder: ${root}}`, { io: withFileMethod(method, failWith(code)) });
    t.equal(await outcome(target.put('x', [noise(10)])), `${kind}: target t: ${root}/x: injected`);
    t.strictSame(fs.readdirSync(root), []);
  }
});

t.test('folder: one failed write or fsync fails the upload, wherever it is', async (t) => {
  const root = directory(t);
  const chunks = Array<Buffer>(3).fill(Buffer.alloc(32 << 20));
  for (const [method, count] of [['write', 3], ['sync', 4]] as const) {
    for (let failing = 0; failing < count; failing++) {
      let calls = 0;
      const io = withFileMethod(method, async () =>
        (calls++ === failing ? failWith('EIO')() : { bytesWritten: 32 << 20 }));
      t.match(await outcome(targetOf(`{folder: ${root}}`, { io }).put('x', chunks)),
        /^down: .*injected/, `${method} ${failing}`);
      t.strictSame(fs.readdirSync(root), []);
    }
  }
});

t.test('folder: a media error condemns the copy, a stale handle does not', async (t) => {
  const root = directory(t);
  fs.writeFileSync(join(root, 'x'), 'data');
  for (const [code, kind] of [['EIO', /^missing/], ['ESTALE', /^down/]] as const) {
    const target = targetOf(`{folder: ${root}}`, { io: withFileMethod('read', failWith(code)) });
    t.match(await outcome(collect(target.get('x'))), kind);
  }
});

t.test('folder: a hung call times out, and blocks new calls until it returns', async (t) => {
  const root = directory(t);
  fs.writeFileSync(join(root, 'x'), 'data');
  const hung: { fire?: () => void; end?: (e: Error) => void } = {};
  const clock = { ...realClock, after(_: number, fn: () => void) {
    hung.fire = fn;
    return { cancel: () => undefined };
  } };
  const io = withFileMethod('read', () => new Promise((_, reject) => {
    hung.end = reject;
    setImmediate(() => hung.fire?.());
  }));
  const target = targetOf(`{folder: ${root}}`, { io, clock });
  t.match(await outcome(collect(target.get('x'))), /^down: .*no progress for 300 s/);
  t.match(await outcome(target.stat('x')), /^down: .*does not respond/);
  hung.end?.(new Error('late'));
  await sleep(1);
  t.equal(await outcome(target.stat('x')), 'ok');
});

t.test('folder: a file or directory that opens too late is closed', async (t) => {
  const root = directory(t);
  for (const operation of ['put', 'get', 'list'] as const) {
    for (const cause of ['closed', 'no progress']) {
      let expire = (): void => undefined;
      const clock = { ...realClock, after(_: number, fn: () => void) {
        expire = fn;
        return { cancel: () => undefined };
      } };
      let closes = 0;
      const open = async (): Promise<unknown> => {
        await sleep(1);
        if (cause === 'closed') target.close();
        else expire();
        return { close: () => { closes++; } };
      };
      const files = { ...fs.promises, open, opendir: open } as TargetIo['files'];
      const target = targetOf(`{folder: ${root}}`, { clock, io: { ...realTargetIo, files } });
      const calls = { put: () => target.put('x', []), get: () => collect(target.get('x')),
        list: () => listed(target, '') };

      t.match(await outcome(calls[operation]()), cause);
      await sleep(1);
      t.equal(closes, 1, `${operation}: ${cause}`);
    }
  }
});

t.test('folder: a running upload is unfinished, not listed', async (t) => {
  const root = directory(t);
  fs.mkdirSync(join(root, 'lost+found'));
  fs.writeFileSync(join(root, 'not a key\x1b'), '');
  const target = targetOf(`{folder: ${root}}`);
  const source = async function* (): AsyncGenerator<Buffer> {
    yield noise(10);
    t.strictSame(await listed(target, ''), []);
    t.strictSame(await toArray(target.unfinished('n/')), []);
    const uploads = await toArray(target.unfinished('c/'));
    t.strictSame(uploads.map(({ key }) => key), ['c/x.tar']);
    for (const upload of uploads) await target.abort(upload);
  };
  t.match(await outcome(target.put('c/x.tar', source())), /^down/);
  t.strictSame(fs.readdirSync(join(root, 'c')), []);
});

t.test('command: the example program reports a lack of permission as a refusal', async (t) => {
  const store = directory(t);
  fs.mkdirSync(join(store, 't/c'), { recursive: true });
  fs.writeFileSync(join(store, 't/c/a'), 'x', { mode: 0 });
  const asUser = process.getuid?.() === 0 ? ['--bounding-set=-all'] : [];
  const statusOf = (...args: string[]): number | null =>
    spawnSync('setpriv', [...asUser, `${repoDir}/examples/command-target.sh`, ...args],
      { env: { ...process.env, STORE_ROOT: store, SCOUTFS_TARGET: 't' } }).status;
  t.strictSame([statusOf('get', 'c/a'), statusOf('get', 'c/b')], [77, 66]);

  fs.chmodSync(join(store, 't/c'), 0);
  t.strictSame([statusOf('get', 'c/a'), statusOf('list', 'c/a')], [77, 77]);
  fs.chmodSync(join(store, 't/c'), 0o700);
});

t.test('command: exit codes', async (t) => {
  const target = script(t, 'printf "no\\n\\033[31mtape" >&2; exit "$2"');
  for (const [status, kind] of [[66, 'missing'], [75, 'down'], [73, 'full'], [77, 'refused'],
    [64, 'refused'], [1, 'down']] as const) {
    t.match(await outcome(collect(target.get(`${status}`))),
      new RegExp(`^${kind}: .* get ${status}: exit status ${status}(: no \\[31mtape)?$`));
  }
  t.match(await outcome(target.put('73', chunked(noise(4 * MIB), MIB))), /^full/);
  t.match(await outcome(target.put('66', [])), /^down/);
  t.match(await outcome(target.put('0', chunked(noise(4 * MIB), MIB))), /^down: .*its input/);
  t.equal(await target.locate('64'), null);
  t.match(await outcome(collect(script(t, 'echo part; kill -9 $$').get('x'))), /^down: .*SIGKILL/);
});

t.test('command: a program that cannot run', async (t) => {
  const dir = directory(t);
  fs.writeFileSync(join(dir, 'crlf'), '#!/bin/sh\r\nexit 0\r\n', { mode: 0o755 });
  fs.writeFileSync(join(dir, 'plain'), '#!/bin/sh\nexit 0\n', { mode: 0o644 });
  for (const name of ['absent', 'crlf', 'plain', 'plain/x']) {
    const target = targetOf(`{command: ${dir}/${name}}`);
    t.match(await outcome(target.put('x', [noise(MIB)])), /^refused: .*cannot run/, name);
    t.match(await outcome(target.stat('x')), /^refused: .*cannot run/, name);
  }
});

t.test('command: wrong output', async (t) => {
  const target = script(t, `case $1 in get) printf 12345;; list) printf 'x 100\\r\\n./y 5';;
    locate) echo "TAPE07 000123";; put) head -c 1000000 /dev/zero; cat >/dev/null;; esac`);
  t.match(await outcome(collect(target.get('x', { offset: 0, length: 4 }))), /^refused: .*much/);
  t.match(await outcome(collect(target.get('x', { offset: 0, length: 6 }))), /^down: .*early/);
  t.strictSame(await listed(target, ''), ['x 100', 'y 5']);
  t.equal(await target.locate('x'), 'TAPE07 000123');
  t.equal(await outcome(target.put('x', [noise(MIB)])), 'ok', 'output of put is ignored');
  t.match(await outcome(listed(script(t, 'echo total'), '')), /^refused: .*KEY SIZE/);
  t.match(await outcome(listed(script(t, 'cat /dev/zero'), '')), /^refused: .*KEY SIZE/);
});

t.test('command: the time limit', async (t) => {
  const target = script(t, 'sleep 600', ', timeout: 100ms');
  t.match(await outcome(collect(target.get('x'))), /^down: .*no progress for 0.1 s/);
  t.match(await outcome(target.put('x', chunked(noise(4 * MIB), MIB))), /^down: .*no progress/);
  t.match(await outcome(target.delete('x')), /^down: .*no progress/);
});

t.test('command: close kills the program and its children', async (t) => {
  const target = script(t, 'sleep 600 & echo $!; wait');
  const chunks = target.get('x')[Symbol.asyncIterator]();
  const pid = Number(String((await chunks.next()).value));
  const isRunning = (): boolean => {
    try {
      return !fs.readFileSync(`/proc/${pid}/stat`, 'utf8').includes(') Z ');
    } catch {
      return false;
    }
  };
  t.ok(isRunning());
  const pending = outcome(chunks.next());
  target.close();
  t.match(await pending, /^down: .*closed/);
  for (let i = 0; i < 3000 && isRunning(); i++) await sleep(10);
  t.notOk(isRunning());
  t.match(await outcome(target.stat('x')), /^down: .*closed/);
});

async function putAll(...args: Parameters<typeof startPuts>) {
  return Promise.allSettled(await startPuts(...args));
}

t.test('putAll: one target fails, the others get everything', async (t) => {
  const [a, b, c, d] = [new MemoryTarget('a'), new MemoryTarget('b'), new MemoryTarget('c'),
    new MemoryTarget('d')];
  b.capacityBytes = 3000;
  c.failing = 'down';
  let [produced, consumed, lead] = [0, 0, 0];
  d.onStep = async ({ phase }) => {
    await sleep(1);
    if (phase === 'chunk') lead = Math.max(lead, produced - consumed++);
  };
  const bytes = noise(20_000);
  const source = function* (): Generator<Buffer> {
    for (const chunk of chunked(bytes, 1000)) {
      produced++;
      yield chunk;
    }
  };
  const results = await putAll([a, b, c, d], 'x', source());
  t.strictSame(results.map((r) => r.status), ['fulfilled', 'rejected', 'rejected', 'fulfilled']);
  for (const target of [a, d]) t.ok(target.objects.get('x')?.bytes.equals(bytes));
  t.ok(lead <= 2, 'the source waits for the slowest target');
  produced = 0;
  await putAll([b, c], 'y', source());
  t.ok(produced < 10, 'the source is not read on when all have failed');
});

t.test('putAll: a failing source stores nothing', async (t) => {
  const targets = [new MemoryTarget('a'), new MemoryTarget('b')];
  const source = function* (): Generator<Buffer> {
    yield noise(10);
    throw new Error('source');
  };
  t.equal(await outcome(putAll(targets, 'x', source())), 'null: source');
  t.strictSame(targets.map(({ objects }) => objects.size), [0, 0]);
});

t.test('marker: nothing is written to a target of another form or a later format', async (t) => {
  const target = new MemoryTarget('t');
  const put = (): Promise<string> => outcome(withMarker(target, 'id').put('c/x', []));
  await writeMarker(target, 'id', '', 'encrypted');
  t.match(await put(), /^refused: .*created encrypted/);
  await target.put(MARKER_KEY, [Buffer.from('{"format":3,"archive":"id"}')]);
  t.match(await put(), /^refused: .*format 3 .*upgrade/);
  t.strictSame(await listed(target, 'c/'), []);
});

t.test('marker: a target that does not return what it has stored is not claimed', async (t) => {
  for (const bytes of [Buffer.from('read m'), noise(MIB)]) {
    const target = new MemoryTarget('t');
    target.onStep = ({ key, phase }) => {
      if (phase === 'done') target.objects.set(key, { bytes, state: 'warm' });
    };
    t.match(await outcome(writeMarker(target, 'id', 'read me')), /^refused: .*not read back/);
    t.notOk(target.objects.has(MARKER_KEY));
  }
});

t.test('command: status 69 means an absent cartridge only for a sequential get', async (t) => {
  const [tape, disk] = [script(t, 'exit 69', ', sequential: true'), script(t, 'exit 69')];
  const calls = [collect(tape.get('x')), tape.delete('x'), collect(disk.get('x'))];
  t.strictSame(await Promise.all(calls.map((call) =>
    call.catch((e: unknown) => e instanceof UnavailableError))), [true, false, false]);
});

t.test('folder: a directory is no object, and a file is no target', async (t) => {
  const root = directory(t);
  const target = targetOf(`{folder: ${root}}`);
  await target.put('c/x', []);
  t.match(await outcome(target.stat('c')), /^missing/);
  t.match(await outcome(targetOf(`{folder: ${root}/c/x}`).stat('y')), /^down/);
});
