/** The input of `quota-restore`, and the arguments of `scoutfs quota`. */
import { spawnSync } from 'node:child_process';
import { Readable } from 'node:stream';
import t from 'tap';
import { quotaRuleText } from '../../host/api/quota.js';
import { quotaCommand } from '../../host/cli/commands/quota-limits.js';
import { main } from '../../host/cli/frame.js';
import { readRules } from '../../host/cli/quota_file.js';
import { parseSize } from '../../host/cli/values.js';
import { realEnv } from '../../host/env/env.js';
import { programPath } from '../lib/shared.js';

async function read(input: string | Buffer): Promise<string[]> {
  return (await readRules(Readable.from([Buffer.from(input)]))).map(quotaRuleText);
}

const RULE = '7 1,L,- 2,U,S 3,L,- D';

t.test('encodings and line endings of a rule file', async (t) => {
  const text = `# limits\n\n${RULE} 100Gi - # Ann\n\t${RULE}\u00a01.5 KiB -\n${RULE} 010 C`;
  const wanted = [`  ${RULE} 107374182400 -`, `  ${RULE} 1536 -`, `  ${RULE} 8 C`];
  for (const ending of ['\n', '\r\n', '\r']) {
    for (const encoding of ['utf8', 'utf16le'] as const) {
      t.strictSame(await read(Buffer.from(`\ufeff${text.replaceAll('\n', ending)}`, encoding)),
        wanted, `${JSON.stringify(ending)} in ${encoding}`);
    }
  }
  t.strictSame(await read('7 1, l, -  2 ,u ,s  3,L,-  d 1 k c'), [`  ${RULE} 1024 C`], 'as typed');
  t.equal(parseSize('100Gi'), 100 * 2 ** 30, 'the same suffix on command lines');
});

t.test('an error names its line', async (t) => {
  for (const [line, message] of [
    [`${RULE} 1X -`, /^line 3: .* limit '1X' must be a number/],
    [`${RULE} 99999P -`, /^line 3: .* limit '99999P'/],
    ['7 1,U,S 2,U,S 3,L,- D 1 -', /^line 3: .* only one value of each source$/],
    ['\x1b[2J', /^line 3: not a quota rule/],
  ] as const) await t.rejects(read(`${RULE} 1 -\r\n\r\n${line}\r\n`), { message });
});

t.test('quota-restore prints a syntax error on both streams', async (t) => {
  const line = /^line 1: invalid quota rule 'junk'/;
  t.match(spawnSync(process.execPath, [programPath('scoutfs'), 'quota-restore', '-p', '/'],
    { input: 'junk\n', encoding: 'utf8' }), { status: 1, stdout: line, stderr: line });
});

t.test('endless input is refused', async (t) => {
  const zeros = Buffer.alloc(1 << 20);
  await t.rejects(readRules(Readable.from((function* () { for (;;) yield zeros; })())),
    { message: /^the input is larger than 32 MiB/ });
});

t.test('invalid arguments are rejected before the volume is opened', async (t) => {
  for (const [words, status, message] of [
    ['--files 5', 2, /give --user, --group or --project/], ['-u 5', 2, /give --files, --bytes/],
    ['-u 5 -g 5 --files 1', 2, /only one/], ['-u root --files 1', 2, /user 0 is root/],
    ['-u 4294967296 --files 1', 2, /too large/], ['-u 5 --files 0', 2, /use none, or 1/],
    ['-u 5 --files 1K', 2, /whole number/], ['-u 5 --bytes 1Q', 2, /--bytes: unknown suffix.* such as/],
    ['-u no-such-user\x1b --files 1', 1, /unknown user 'no-such-user\?'/],
  ] as const) {
    let err = '';
    t.equal(await main(['quota', 'set', '-p', '/nowhere', ...words.split(' ')], [quotaCommand],
      realEnv, { out: () => undefined, err: (text) => { err += text; } }), status, words);
    t.match(err, message);
  }
});
