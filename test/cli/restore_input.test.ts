/**
 * The inputs of `restore --files-from` and `--from-report` are parsed as streams.
 */
import { writeFileSync } from 'node:fs';
import t from 'tap';
import { jsonElements, splitRecords } from '../../host/admin/input_records.js';
import { lossLine, parseLosses } from '../../host/admin/loss_lines.js';
import { readPaths } from '../../host/cli/archive/restore_input.js';
import type { Loss } from '../../host/tools/repair/losses.js';
import { tempDir } from '../lib/shared.js';

async function* chunksOf(text: string, size: number): AsyncGenerator<Buffer, void> {
  const bytes = Buffer.from(text);
  for (let at = 0; at < bytes.length; at += size) yield bytes.subarray(at, at + size);
}

async function* endless(head: string, repeated: string): AsyncGenerator<Buffer, void> {
  yield Buffer.from(head);
  for (let i = 0; i < 1000; i++) yield Buffer.from(repeated);
  throw new Error('the input was read ahead');
}

async function all<T>(items: AsyncIterable<T>): Promise<T[]> {
  const list: T[] = [];
  for await (const item of items) list.push(item);
  return list;
}

const NAME = '/é"],{\'\n"losses":[\\';
const REMOVED: Loss = { kind: 'removed', ino: 7, paths: [NAME, '/b'] };
const LOSSES: Loss[] = [REMOVED, { kind: 'unknown', ino: 1, paths: ['/'], inodeRanges: [[3, 9]] }];
const REPORT = { status: NAME, damage: [{ losses: [1] }, 'x'], losses: LOSSES, notes: [] };

t.test('a report gives the same losses in every form and chunk size', async (t) => {
  for (const text of [JSON.stringify(REPORT), `\n ${JSON.stringify(REPORT, null, 2)}\n`,
    LOSSES.map(lossLine).join('\n'), `title\r\n${LOSSES.map(lossLine).join('\r\n')}\r\n`]) {
    for (const size of [1, 7, 9999]) {
      t.strictSame(await all(parseLosses(chunksOf(text, size))), [
        { kind: 'removed', ino: 7, paths: [Buffer.from(NAME), Buffer.from('/b')], newPath: null,
          inodeRanges: [] },
        { kind: 'unknown', ino: 1, paths: [Buffer.from('/')], newPath: null, inodeRanges: [[3, 9]] },
      ]);
    }
  }
  t.strictSame(await all(parseLosses(chunksOf('{"losses":[]}', 3))), []);
});

t.test('truncated and foreign input is refused', async (t) => {
  const json = JSON.stringify(REPORT);
  const codes = new Set<unknown>();
  for (const text of [...Array.from(json, (_, i) => json.slice(0, i)), json + json, 'text', '{}',
    '{"losses":[null]}', '{"losses":[{"kind":"removed","ino":"7","paths":[]}]}']) {
    codes.add(await all(parseLosses(chunksOf(text, 16)))
      .then(() => text, (e: unknown) => (e as { code: string }).code));
  }
  t.strictSame([...codes], ['BAD_INPUT']);
});

t.test('records arrive before the input ends, and their size is limited', async (t) => {
  for (const input of [endless('{"losses":[', `${JSON.stringify(REMOVED)},`),
    endless('', `${lossLine(REMOVED)}\n`)]) {
    t.match(await parseLosses(input).next(), { value: { ino: 7 } });
  }
  t.strictSame((await all(splitRecords(chunksOf('abc\0\0de', 2), 0, 4))).map(String),
    ['abc\0', '\0', 'de']);
  await t.rejects(all(splitRecords(endless('', 'x'), 0, 99)), { code: 'BAD_INPUT' });
  await t.rejects(all(jsonElements(endless('{"a":["', 'x'), 'a', 99)), { code: 'BAD_INPUT' });
});

t.test('a list may have empty entries, but a file of zeros is refused', async (t) => {
  const { dir, remove } = tempDir('list');
  t.teardown(remove);
  writeFileSync(`${dir}/list`, 'a\0\0'.repeat(5000));
  writeFileSync(`${dir}/zeros`, Buffer.alloc(10_000));
  t.equal((await all(readPaths(`${dir}/list`))).length, 5000);
  await t.rejects(all(readPaths(`${dir}/zeros`)), { message: /zeros is not a list of paths/ });
});

t.test('a list has NUL-separated paths, or one path per line', async (t) => {
  const { dir, remove } = tempDir('list');
  t.teardown(remove);
  const pathsIn = (contents: string | Buffer): Promise<string[]> => {
    writeFileSync(`${dir}/list`, contents);
    return all(readPaths(`${dir}/list`));
  };

  const utf16 = Buffer.from('\ufeffa b\r\n é \r\n', 'utf16le');
  for (const list of ['a b\n é \n', 'a b\n é ', 'a b\r\n é \r\n', 'a b\r\n é ',
    '\ufeffa b\r\n é \r\n', '\n\na b\n\r\n é \n\n', utf16, Buffer.from(utf16).swap16()]) {
    t.strictSame(await pathsIn(list), ['a b', ' é '], JSON.stringify(list.toString()));
  }
  t.strictSame(await pathsIn(''), []);
  t.equal((await pathsIn('a/long/path\n'.repeat(100_000))).length, 100_000);

  for (const paths of [['a\nb', 'c\r\n'], ['\ufeffa\r', '\n']]) {
    t.strictSame(await pathsIn(paths.join('\0')), paths);
    t.strictSame(await pathsIn(`${paths.join('\0')}\0`), paths);
  }
  t.strictSame(await pathsIn('a\nb\0'), ['a\nb']);
  t.equal((await pathsIn(Buffer.from('\xff\xfeab\n\0c\0', 'latin1'))).length, 2, 'not UTF-16');

  for (const list of ['Übersicht.txt', 'Übersicht.txt\n', '日本.txt', '/mnt/a\n']) {
    t.strictSame(await pathsIn(Buffer.from(`\ufeff${list}`, 'utf16le')), [list.trim()]);
  }
  for (const list of ['Übersicht.txt', '/mnt', 'ab\n']) {
    await t.rejects(pathsIn(Buffer.from(list, 'utf16le')), { message: /UTF-16/ });
  }

  await t.rejects(pathsIn(`${'a/long/path\n'.repeat(100_000)}b\0`), { message: /line 100001/ });
  await t.rejects(pathsIn('x'.repeat(2 << 20)), { message: /list is not a list of paths/ });
});
