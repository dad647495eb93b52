/**
 * The behaviour that every target must have, and helpers for the tests of targets.
 */
import { createCipheriv } from 'node:crypto';
import type { Test } from 'tap';
import { parsePolicy } from '../../host/archiver/policy/parser.js';
import {
  MARKER_KEY, README_KEY, readMarker, withMarker, writeMarker,
} from '../../host/archiver/targets/marker.js';
import { openTarget } from '../../host/archiver/targets/open.js';
import type { Target, TargetEnv } from '../../host/archiver/targets/target.js';
import { collect, failureOf } from '../../host/archiver/targets/target.js';
import { realTargetIo } from '../../host/env/archive_io.js';
import { realClock } from '../../host/env/clock.js';
import type { HttpClient } from '../../host/env/http_client.js';
import { httpClient } from '../../host/env/http_client.js';
import { realRandom } from '../../host/env/random.js';

export const MIB = 1 << 20;

/** Opens the target that a YAML flow mapping describes. Backoff takes no real time. */
export function targetOf(yaml: string, env: Partial<TargetEnv> = {}): Target {
  const [spec] = parsePolicy(Buffer.from(`targets: {t: ${yaml}}`), 'test').targets;
  if (spec === undefined) throw new Error('no target');
  const clock = { ...realClock, sleep: () => Promise.resolve() };
  return openTarget(spec, { clock, random: realRandom, io: realTargetIo, ...env });
}

/** Connects to 127.0.0.1 whatever the host name is, so that virtual hosts need no DNS. */
export function viaLoopback(ca?: string): HttpClient {
  const client = httpClient(ca);
  return { ...client, request: (request) =>
    client.request({ ...request, origin: request.origin.replace(/\/\/[^:]+/, '//127.0.0.1') }) };
}

/** Reproducible bytes in which no two ranges are alike. */
export function noise(length: number, seed = 0): Buffer {
  return createCipheriv('aes-128-ctr', Buffer.alloc(16, seed), Buffer.alloc(16))
    .update(Buffer.alloc(length));
}

export function* chunked(bytes: Buffer, size: number): Generator<Buffer> {
  for (let at = 0; at < bytes.length; at += size) yield bytes.subarray(at, at + size);
}

export async function toArray<T>(items: AsyncIterable<T>): Promise<T[]> {
  const all: T[] = [];
  for await (const item of items) all.push(item);
  return all;
}

/** `CLASS: MESSAGE` of a call that fails, or `ok`. */
export function outcome(call: Promise<unknown>): Promise<string> {
  return call.then(() => 'ok', (e: unknown) => `${failureOf(e)}: ${(e as Error).message}`);
}

export async function listed(target: Target, prefix: string): Promise<string[]> {
  return (await toArray(target.list(prefix))).map(({ key, size }) => `${key} ${size}`).sort();
}

async function roundTrips(t: Test, target: Target): Promise<void> {
  // Around the part size of S3, and several parts.
  for (const size of [0, 1, 70_001, 8 * MIB, 8 * MIB + 1, 17 * MIB + 3]) {
    const [key, bytes] = [`c/${size}.tar`, noise(size, size % 251)];
    await target.put(key, chunked(bytes, 700_001));
    t.ok((await collect(target.get(key))).equals(bytes), `${size} bytes come back`);
    t.strictSame(await target.stat(key), { size, state: 'warm' });
    const ranges = [[0, size], [0, 0], [size >> 1, size >> 2], [size - 1, 1]] as const;
    for (const [offset, length] of ranges.filter(([start]) => start >= 0)) {
      t.ok((await collect(target.get(key, { offset, length })))
        .equals(bytes.subarray(offset, offset + length)), `range ${offset}+${length}`);
    }
    for (const offset of [size >> 1, size + 5]) {
      t.match(await outcome(collect(target.get(key, { offset, length: size + 1 }))), /^missing/,
        'a range past EOF');
    }
    for await (const chunk of target.get(key)) if (chunk.length > 0) break;
    await target.delete(key);
  }
}

async function listings(t: Test, target: Target): Promise<void> {
  t.strictSame(await listed(target, 'n/'), [], 'a prefix that was never used');
  await Promise.all(['n/10.a', 'n/11.b', 'n/2.c', 'nn/1', 'top'].map((key) =>
    target.put(key, [Buffer.from(key)], { warm: true })));
  t.strictSame(await listed(target, 'n/'), ['n/10.a 6', 'n/11.b 6', 'n/2.c 5']);
  t.strictSame(await listed(target, 'n/1'), ['n/10.a 6', 'n/11.b 6']);
  t.strictSame(await listed(target, 'n'), ['n/10.a 6', 'n/11.b 6', 'n/2.c 5', 'nn/1 4']);
  const later = (await toArray(target.list('n/', 'n/11'))).map(({ key }) => key);
  t.strictSame(later.filter((key) => key > 'n/11').sort(), ['n/11.b', 'n/2.c']);
  await target.thaw('top');
  await target.delete('n/11.b');
  await target.delete('n/11.b');
  await target.delete('never/used');
  if (target.versions !== undefined) {
    for (const key of ['v/a', 'v/a', 'v/ab']) await target.put(key, [Buffer.from('x')]);
    await target.versions.erase('v/a');
    t.strictSame(await toArray(target.versions.list('v/')), [{ key: 'v/ab', size: 1 }]);
    await target.versions.erase('v/ab');
  }
  t.strictSame(await listed(target, ''), ['n/10.a 6', 'n/2.c 5', 'nn/1 4', 'top 3']);
  for (const key of ['n/11.b', 'n/1', 'never/used']) {
    t.match(await outcome(collect(target.get(key))), /^missing/, `get ${key}`);
    t.match(await outcome(target.stat(key)), /^missing/);
    t.match(await outcome(target.thaw(key)), /^missing/);
  }
}

async function failingSource(t: Test, target: Target): Promise<void> {
  for (const size of [10, 9 * MIB]) {
    const error = new Error('the source failed');
    const source = function* (): Generator<Buffer> {
      yield* chunked(noise(size), MIB);
      throw error;
    };
    t.equal(await target.put('c/broken', source()).catch((e: unknown) => e), error);
    t.strictSame(await listed(target, 'c/'), [], `nothing is stored after ${size} bytes`);
  }
  for (const upload of await toArray(target.unfinished(''))) {
    await target.abort(upload);
    await target.abort(upload);
  }
  t.strictSame(await toArray(target.unfinished('')), []);
}

async function invalidKeys(t: Test, target: Target): Promise<void> {
  for (const key of ['../x', '/x', 'a/../../x', '-rf', 'a b', 'a?acl', '$(x)', 'a\n', 'a//b', '']) {
    const calls = [target.put(key, []), collect(target.get(key)), target.stat(key),
      target.delete(key)];
    for (const result of await Promise.all(calls.map(outcome))) {
      t.match(result, /^refused: target \w+: invalid key/, JSON.stringify(key));
    }
  }
  t.match(await outcome(listed(target, '../')), /^refused/);
}

async function marker(t: Test, target: Target): Promise<void> {
  const guarded = withMarker(target, 'one');
  t.equal(await readMarker(target), null);
  for (const call of [() => guarded.put('c/x', []), () => collect(guarded.get('c/x')),
    () => guarded.stat('c/x'), () => listed(guarded, ''), () => guarded.delete('top')]) {
    t.match(await outcome(call()), /^down: .*scoutfs-archive\.json not found/);
  }
  t.strictSame(await listed(target, 'top'), ['top 3'], 'nothing was deleted');
  t.strictSame(await listed(target, 'c/'), [], 'nothing was written');
  await target.put(README_KEY, [Buffer.from('precious')]);
  t.match(await outcome(writeMarker(target, 'one', 'read me')), /^refused: .*README.*move it away/);
  t.equal(String(await collect(target.get(README_KEY))), 'precious');
  await target.delete(README_KEY);
  await writeMarker(target, 'one', 'read me');
  await writeMarker(target, 'one', 'read me');
  t.match(await outcome(writeMarker(target, 'two', '')), /^refused: .*another archive \(one\)/);
  t.match(await outcome(withMarker(target, 'two').put('c/x', [])), /^refused/);
  t.match(await outcome(guarded.stat('c/x')), /^missing/);
  await guarded.put('c/x', [Buffer.from('x')]);
  t.strictSame(await listed(guarded, 'c/'), ['c/x 1']);
  await target.delete(MARKER_KEY);
  await target.put(MARKER_KEY, [Buffer.from('{"form')]);
  t.match(await outcome(guarded.stat('c/y')), /^down: .*is corrupt/);
}

/** @param target empty; it is closed in the end */
export async function conformance(t: Test, target: Target): Promise<void> {
  for (const check of [roundTrips, listings, failingSource, invalidKeys, marker]) {
    await t.test(check.name, (sub) => check(sub, target));
  }
  target.close();
}
