/**
 * The fencing daemon's configuration: bash evaluates the file, and a bash error is reported in one
 * line.
 */
import { execFileSync, spawn } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { loadFencedConfig } from '../../host/admin/fencing/config.js';
import type { FencedConfig } from '../../host/admin/fencing/config.js';
import { openRequests } from '../../host/admin/fencing/requests.js';

const RUN = 'SCOUTFS_FENCED_RUN=/bin/true\n';

const dir = t.testdir({ other: 'SITE=north\n' });
const file = join(dir, 'conf');

function load(text: string, limitMs?: number): FencedConfig {
  fs.writeFileSync(file, text);
  return loadFencedConfig(file, limitMs);
}

t.test('the config file is evaluated by bash', async (t) => {
  process.env['FENCED_TEST_OUTER'] = 'outer';
  t.teardown(() => { delete process.env['FENCED_TEST_OUTER']; });
  const cases: [text: string, args: string[]][] = [
    ['', []],
    ['SCOUTFS_FENCED_RUN_ARGS=one', ['one']],
    ['SCOUTFS_FENCED_RUN_ARGS="one  two\tthree"', ['one', 'two', 'three']],
    ["SCOUTFS_FENCED_RUN_ARGS='$HOME `id` \"x\"'", ['$HOME', '`id`', '"x"']],
    ['SCOUTFS_FENCED_RUN_ARGS="a\nb" # comment', ['a', 'b']],
    ['  export  SCOUTFS_FENCED_RUN_ARGS=a#b # c', ['a#b']],
    ['A=1; SCOUTFS_FENCED_RUN_ARGS="$A $(echo 2) ${NONE:-3} $FENCED_TEST_OUTER"',
      ['1', '2', '3', 'outer']],
    ['SCOUTFS_FENCED_RUN_ARGS=first\nSCOUTFS_FENCED_RUN_ARGS+=last', ['firstlast']],
    [`. ${join(dir, 'other')}\nSCOUTFS_FENCED_RUN_ARGS=$SITE`, ['north']],
    ['f() { SCOUTFS_FENCED_RUN_ARGS=$1; }; f called', ['called']],
    ['if true; then SCOUTFS_FENCED_RUN_ARGS=yes; fi\n[ 1 = 2 ] && SCOUTFS_FENCED_RUN_ARGS=no',
      ['yes']],
    ['echo to nobody; IFS=:; set -eu; printf() { :; }; SCOUTFS_FENCED_RUN_ARGS=a:b', ['a:b']],
    ['SCOUTFS_FENCED_RUN_ARGS=', []],
  ];
  for (const [text, args] of cases) t.strictSame(load(RUN + text).runArgs, args,
    JSON.stringify(text));
});

t.test('a file parses the same in any encoding and line ending', async (t) => {
  const text = `# comment é\nif true; then\n${RUN}fi\nSCOUTFS_FENCED_RUN_ARGS="one two"\n`;
  const windows = text.replaceAll('\n', '\r\n');
  for (const [what, bytes] of Object.entries({
    mark: `\ufeff${text}`, windows, both: `\ufeff${windows}`,
    'no final newline': windows.slice(0, -1),
    'CR alone': text.replaceAll('\n', '\r'),
    'UTF-16': Buffer.from(`\ufeff${windows}`, 'utf16le'),
    'big-endian UTF-16': Buffer.from(`\ufeff${windows}`, 'utf16le').swap16(),
  })) {
    fs.writeFileSync(file, bytes);
    const { run, runArgs } = loadFencedConfig(file);
    t.strictSame([run, ...runArgs], ['/bin/true', 'one', 'two'], what);
  }
  t.throws(() => load(`${RUN}no-such\r\n`),
    { message: `${file}: line 2: no-such: command not found` });
  const program = join(dir, 'program');
  fs.writeFileSync(program, '#!/bin/sh\r\nexit 0\r\n', { mode: 0o755 });
  t.throws(() => load(`SCOUTFS_FENCED_RUN=${program}`), { message: /CRLF line endings/ });
});

t.test('which settings are logged and which are passed on', async (t) => {
  const c = load(`${RUN}export PASS='s e' LINES2='a\nb'\nMINE=2\nHIDDEN=3\nexport MINE GONE\n` +
    'SCOUTFS_FENCED_DELAY=0.5\nSCOUTFS_FENCED_X=y\nunset HOME');
  const { PASS, LINES2, MINE, PATH } = c.exported;
  t.strictSame({ PASS, LINES2, MINE, PATH },
    { PASS: 's e', LINES2: 'a\nb', MINE: '2', PATH: process.env['PATH'] });
  for (const name of ['GONE', 'HIDDEN', 'SCOUTFS_FENCED_X', 'HOME']) {
    t.notOk(name in c.exported, `${name} is not passed on`);
  }
  t.strictSame([...c.variables],
    [['SCOUTFS_FENCED_DELAY', '0.5'], ['SCOUTFS_FENCED_RUN', '/bin/true'],
    ['SCOUTFS_FENCED_X', 'y']]);
  t.equal(c.delayMs, 500);
  t.equal(load(RUN).delayMs, 2000, 'upstream\'s default');
  t.equal(load(`${RUN}SCOUTFS_FENCED_DELAY=1.5min`).delayMs, 90_000, 'with a unit');
});

t.test('errors name the file, the line and the cause', async (t) => {
  const at = (text: string, message: string): [string, string] => [text, `${file}: ${message}`];
  const cases: [text: string, message: string][] = [
    at(`${RUN}\n\nno-such-command -rf /`, 'line 4: no-such-command: command not found'),
    at(`${RUN}if true; then`, 'line 3: syntax error: unexpected end of file'),
    at(`${RUN}A='x`, "line 2: unexpected EOF while looking for matching `''"),
    at(`${RUN}set -u; A=$NO_SUCH`, 'line 2: NO_SUCH: unbound variable'),
    at(`${RUN}exit 3`, 'exited the shell that read it (exit status 3)'),
    at(`${RUN}kill -TERM $$`, 'exited the shell that read it (SIGTERM)'),
    at(`${RUN}echo warning >&2`, 'warning'),
    at(`${RUN}SCOUTFS_FENCED_X=$(head -c 2000000 /dev/zero | tr '\\0' x)`,
      'more than 1048576 bytes of variables or output'),
    ...['-1', '0', '0.05', '3601', '99999999', '2h', '1e2', '0x2', 'NaN', '.'].map((d) =>
      at(`${RUN}SCOUTFS_FENCED_DELAY=${d}`, `SCOUTFS_FENCED_DELAY '${d}' must be a number of ` +
        'seconds from 0.1 to 3600')),
    at(`${RUN}SCOUTFS_FENCED_TIMEOUT=0`,
      'SCOUTFS_FENCED_TIMEOUT \'0\' must be a number of seconds from 1 to 3600'),
    ...['0', '1.5', '1025'].map((n) => at(`${RUN}SCOUTFS_FENCED_PARALLEL=${n}`,
      `SCOUTFS_FENCED_PARALLEL '${n}' must be a whole number from 1 to 1024`)),
    at('SCOUTFS_FENCED_RUN=', 'SCOUTFS_FENCED_RUN is not set, nor is SCOUTFS_FENCED_AGENTS: ' +
      'name a fence program or a table of fence devices'),
    at('SCOUTFS_FENCED_RUN=true', 'SCOUTFS_FENCED_RUN true: not an absolute path'),
    at('SCOUTFS_FENCED_RUN=/no/such', 'SCOUTFS_FENCED_RUN /no/such: no such file'),
    at('SCOUTFS_FENCED_RUN=/etc', 'SCOUTFS_FENCED_RUN /etc: not a file'),
    at('SCOUTFS_FENCED_RUN=/etc/passwd', 'SCOUTFS_FENCED_RUN /etc/passwd: not executable'),
  ];
  for (const [text, message] of cases) {
    t.throws(() => load(text), { message }, JSON.stringify(text.slice(0, 60)));
  }
  t.throws(() => loadFencedConfig(join(dir, 'none')), { errno: 'ENOENT',
    message: `${join(dir, 'none')}: cannot read the configuration: No such file or directory` });
  t.throws(() => loadFencedConfig(dir), { errno: 'EISDIR', message: /cannot read the config/ });
});

t.test('the size of the file is bounded, whatever its type', async (t) => {
  t.equal(load(RUN.padEnd(1024 ** 2, '#')).run, '/bin/true', 'at the limit');
  fs.truncateSync(file, 64 * 1024 ** 3);
  for (const path of [file, '/dev/zero']) {
    t.throws(() => loadFencedConfig(path), { errno: 'EFBIG', message: /larger than 1048576 bytes/ });
  }
  const fifo = join(dir, 'fifo');
  execFileSync('mkfifo', [fifo]);
  t.throws(() => loadFencedConfig(fifo, 200), { message: /did not finish/ }, 'no writer');
  spawn('sh', ['-c', 'printf %s "$1" > "$0"', fifo, RUN]);
  t.equal(loadFencedConfig(fifo).run, '/bin/true', 'a pipe is read once');
});

t.test('a config script that hangs, and a host without bash', async (t) => {
  t.throws(() => load(`${RUN}sleep 600`, 1000), { errno: 'ETIMEDOUT',
    message: `${file}: bash did not finish reading it within 1 s` });
  const path = process.env['PATH'];
  process.env['PATH'] = dir;
  t.teardown(() => { process.env['PATH'] = path; });
  t.throws(() => load(RUN), { errno: 'ENOENT',
    message: `${file}: bash is required but not installed` });
});

t.test('which requests are open', async (t) => {
  const files = (rid: string, over: Record<string, string> = {}, without = ''):
  [string, string][] =>
    Object.entries({ rid, ipv4_addr: '10.0.0.1', reason: 'client_recovery', fenced: '0',
      error: '0', elapsed_secs: '3', ...over })
      .filter(([k]) => k !== without).map(([k, v]) => [`fence/${rid}/${k}`, v]);
  const [a, b, c, d, e] = ['1', '2', '3', '4', '5'].map((n) => n.padStart(16, '0'));
  const found = openRequests('f.a.r.b', '/run/x', new Map([
    ...files(a ?? ''), ...files(b ?? '', { fenced: '1' }), ...files(c ?? '', { error: '1' }),
    ...files(d ?? '', {}, 'ipv4_addr'), ...files(e ?? '', {}, 'error'),
    ['fence/strange/fenced', '0'], ['quorum/status', ''],
  ]));
  t.strictSame(found, [{ ident: 'f.a.r.b', dir: `/run/x/fence/${a}`, rid: a, ipv4Addr: '10.0.0.1',
    reason: 'client_recovery' }]);
});
