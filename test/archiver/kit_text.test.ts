/**
 * The text of a recovery kit after storage, typing and editing. The oracle is the promise of
 * docs/reference/recovery-kit.md: white space is harmless, and any other change is reported with
 * its line, unless the kit is marked as edited.
 */
import * as fs from 'node:fs';
import { isDeepStrictEqual } from 'node:util';
import t from 'tap';
import type { Kit } from '../../host/admin/kit/kit_format.js';
import { decodeKit, encodeKit, isKit } from '../../host/admin/kit/kit_format.js';
import { decodeSavedText } from '../../host/env/os/saved_text.js';
import { seeded } from '../lib/core.js';
import { SEEDED, seedRange } from '../lib/seeds.js';
import { repoDir } from '../lib/shared.js';
import { KEYS } from './codec_rig.js';

type Random = ReturnType<typeof seeded>;

const fixture = (name: string): string =>
  fs.readFileSync(`${repoDir}/test/fixtures/kit-1/${name}`, 'utf8');
const edited = (text: string): string => text.replace(/^sha256: .*/m, 'sha256: edited');

/** Its files have white space that matters, and the characters that structure a kit. */
const KIT: Kit = decodeKit(edited(fixture('0.4.0.kit'))
  .replace('\n\n[policy]', '\nrevision: 7\nmount_options: idmap=1,nosuid\n[policy]')
  .replace('folder: /srv/archive', 'folder: "/srv/två  ord"')
  .replace('secret_key = dummy', 'secret_key =\tIl1O0#a|b>c\n| > [spare] sha256: 1'), 'kit');
const TEXT = encodeKit(KIT);
const LINES = TEXT.trimEnd().split('\n');

const isCopyLine = (line: string): boolean => /^# \d+\/\d+: /.test(line);
const COPY = LINES.filter(isCopyLine).join('\n');
const lineOf = (text: string, part: string): number =>
  text.split('\n').findIndex((line) => line.includes(part)) + 1;

function read(stored: string | Buffer, warnings: string[] = []): Kit {
  const text = decodeSavedText(Buffer.from(stored));
  if (!isKit(text)) throw new Error('not recognized as a kit');

  return decodeKit(text, 'kit', (warning) => warnings.push(warning));
}

/** @returns `same`, `misread`, or the error's message */
function outcomeOf(stored: string | Buffer): string {
  try {
    return isDeepStrictEqual(read(stored), KIT) ? 'same' : 'misread';
  } catch (e) {
    return (e as Error).message;
  }
}

const cut = (text: string, width: number): string =>
  text.replace(new RegExp(`.{${width}}`, 'g'), '$&\n');
const wrap = (text: string): string => cut(text.replace(/^(.{40,59}) (?=.{20})/gm, '$1\n'), 60);

function pick<T>(random: Random, items: readonly T[]): T {
  return items[random(items.length)] as T;
}

function withRandomSpace(random: Random, text: string): string {
  const spaces =
    ['', ' ', '   ', '\t', '\n', '\r\n', '\n\n', '\f', '\u00a0', '\u2028', '\u200b', '\ufeff'];
  const oneIn = pick(random, [1, 5, 50, 500]);

  return text.replace(/./gs, (char) => {
    if (random(oneIn) !== 0) return char;
    return char.trim() + pick(random, spaces);
  });
}

function withTypo(random: Random, line: string): string {
  const at = pick(random, [...line.matchAll(/\S/g)]).index;
  const head = line.slice(0, at);
  const char = line.charAt(at);
  const tail = line.slice(at + 1);
  const other = String.fromCharCode(33 + random(94));

  return head + pick(random,
    [other + tail, tail, char + char + tail, tail.charAt(0) + char + tail.slice(1)]);
}

t.test('any change of white space is harmless', async (t) => {
  const variants = {
    'no line ends': TEXT.replaceAll('\n', ''),
    'no white space': TEXT.replace(/\s/g, ''),
    'one paragraph': TEXT.replace(/\s+/g, ' '),
    'HTML mail': TEXT.replace(/ +/g, ' '),
    'no-break spaces': TEXT.replaceAll(' ', '\u00a0'),
    tabs: TEXT.replaceAll('  ', '\t'),
    'UTF-16 with CRLF': Buffer.from(`\ufeff${wrap(TEXT).replaceAll('\n', '\r\n')}`, 'utf16le'),
    'a quoted reply': `You wrote:\n${wrap(TEXT).replace(/^/gm, '> > ')}\nRegards`,
    'typographic quotes': TEXT.replace(/"(.*?)"/g, '\u201c$1\u201d'),
  };
  for (const [name, text] of Object.entries(variants)) t.equal(outcomeOf(text), 'same', name);

  const widths = Array.from({ length: 140 }, (_, i) => i + 1);
  t.strictSame(widths.filter((width) => outcomeOf(cut(TEXT, width)) !== 'same'), []);
});

t.test('random changes of white space are harmless', SEEDED, async (t) => {
  for (const seed of seedRange(2)) {
    const random = seeded(seed);
    const outcomes = Array.from({ length: 30 },
      () => outcomeOf(withRandomSpace(random, pick(random, [TEXT, COPY]))));

    t.strictSame(outcomes.filter((outcome) => outcome !== 'same'), [], `seed ${seed}`);
  }
});

t.test('a random typing error is reported with its line', SEEDED, async (t) => {
  const letters = (line: string): string => line.replace(/\s/g, '');
  const firstField = lineOf(TEXT, 'archive: 11c7') - 1;

  for (const seed of seedRange(2)) {
    const random = seeded(seed);
    const failures: string[] = [];

    for (let round = 0; round < 200; round++) {
      const lines = pick(random, [LINES, COPY.split('\n')]);
      const at = random(lines.length);
      const line = lines[at] ?? '';
      // Without its only character, a line is missing, which the next case covers.
      if (line.length < 2) continue;

      const typed = withTypo(random, line);
      const outcome = outcomeOf(lines.with(at, typed).join('\n'));

      const isData = lines === LINES && at >= firstField && /^[^#s]/.test(line);
      const mustFail = isData && letters(typed) !== letters(line);
      const isRight = outcome === 'same' ? !mustFail : outcome.startsWith(`kit:${at + 1}: `);
      if (!isRight) failures.push(`line ${at + 1}, ${typed}: ${outcome}`);
    }
    t.strictSame(failures, [], `seed ${seed}`);
  }
});

t.test('a missing, doubled or swapped line is reported with its line', async (t) => {
  const failures: string[] = [];

  for (const lines of [LINES, COPY.split('\n')].map((all) => all.filter((line) => line !== ''))) {
    for (const [at, line] of lines.entries()) {
      if (!isCopyLine(line) && /^(?:#|scoutfs|sha256)/.test(line)) continue;

      const variants = [lines.toSpliced(at, 1), lines.toSpliced(at, 0, line)];
      const next = lines[at + 1];
      if (next !== undefined && isCopyLine(next) === isCopyLine(line)) {
        variants.push(lines.toSpliced(at, 2, next, line));
      }

      for (const variant of variants) {
        const outcome = outcomeOf(variant.join('\n'));
        const reported = Number(/^kit:(\d+): /.exec(outcome)?.[1]);
        if (!(Math.abs(reported - (at + 1)) <= 1)) failures.push(`line ${at + 1}: ${outcome}`);
      }
    }
  }
  t.strictSame(failures, []);
});

t.test('either part can be typed alone', async (t) => {
  const lookAlikes = COPY.toLowerCase().replaceAll('0', 'O').replaceAll('1', 'l')
    .replaceAll('2', 'Z').replaceAll('5', 'S').replaceAll('6', 'G').replaceAll('8', 'B');

  t.equal(outcomeOf(lookAlikes), 'same');
  t.equal(outcomeOf(COPY.replace(/[# ]/g, '').replaceAll('1', 'I')), 'same');
  t.equal(outcomeOf(TEXT.replace(/^#.*\n/gm, '')), 'same');
});

t.test('an error names a way out that works, and quotes no secret', async (t) => {
  const badKey = TEXT.replace('Il1O0', 'Il100');
  t.match(outcomeOf(badKey), /correct .* keep only the numbered lines.* "sha256: edited"/);
  t.notMatch(outcomeOf(badKey), /Il1/);

  const badCopy = wrap(TEXT.replace(/^# 03\/\d+: /m, '$&7'));
  t.match(outcomeOf(badCopy), `kit:${lineOf(badCopy, '# 03/')}: line 03/`);
  t.match(outcomeOf(badCopy), /correct .* delete all numbered lines/);

  t.match(outcomeOf(TEXT.slice(0, TEXT.lastIndexOf('sha256'))), /truncated/);
  t.match(outcomeOf(TEXT + TEXT), /several/);
  t.match(outcomeOf(TEXT + fixture('0.4.0.kit')), /several/);
  t.match(outcomeOf(TEXT.replace('kit 1', 'kit 2')), /format 2 is not supported/);
});

t.test('an edit is used if it is marked, and refused if not', async (t) => {
  const edits: [from: string | RegExp, to: string, check: (kit: Kit) => boolean][] = [
    ['127.0.0.1', '127.0.0.2', ({ text }) => text.includes('127.0.0.2')],
    [/^\| +far:.*\n/m, '', ({ policy }) => policy.targets.length === 2],
    [/^\| +far:/m, '# $&', ({ policy }) => policy.targets.length === 2],
    [/^archive: /m, '# $&', ({ archiveId }) => archiveId === null],
    [/^revision: 7/m, 'revision: 71', ({ revision }) => revision === 71],
    [/^sha256: /m, `| ${KEYS[2].identity}\n$&`, ({ spare }) => spare.length === 2],
  ];

  for (const [from, to, check] of edits) {
    const text = TEXT.replace(from, to);
    t.match(outcomeOf(text), /^kit:\d+: .*"sha256: edited"/);
    t.ok(check(read(edited(text))), String(from));
  }
});

t.test('the encoded copy of another kit does not replace the readable part', async (t) => {
  const other = encodeKit({ ...KIT, revision: 8 }).split('\n').filter(isCopyLine);
  const mixed = COPY.split('\n').map((line, i) => (i % 2 === 0 ? line : other[i]));

  t.match(outcomeOf(TEXT.replace(COPY, other.join('\n'))), `kit:${lineOf(TEXT, 'revision: 7')}: `);
  t.match(outcomeOf(mixed.join('\n')), /^kit:\d+: /);
  t.match(outcomeOf(`${COPY}\n[policy]\n| keep: 1d`), /^kit:\d+: /);
});

t.test('an edited kit can be wrapped, and other white space is not changed silently', async (t) => {
  const moved = edited(TEXT).replace('/dev/nst0', '/dev/nst1');
  t.strictSame(read(wrap(moved)), read(moved));

  const warnings: string[] = [];
  read(TEXT.replaceAll('\n', ' \r\n'), warnings);
  read(moved, warnings);
  t.strictSame(warnings, []);

  const spaced = TEXT.replace('två  ord"', 'två ord"');
  t.strictSame(read(spaced, warnings), KIT);
  t.match(warnings.pop(), /white space .* encoded copy is used/);

  t.match(read(edited(spaced), warnings).text, 'två ord');
  t.match(warnings.pop(), `kit:${lineOf(spaced, 'två ord"')}: `);

  t.throws(() => read(moved.replace(/\s+/g, ' '), warnings));
  t.match(warnings.pop(), /Restore the layout/);
});

t.test('comments can be added, and an identity in one is kept', async (t) => {
  t.equal(outcomeOf(TEXT.replace('\n[spare]', '\n# in the safe\n[spare]')), 'same');
  t.strictSame(read(wrap(`${TEXT}${KEYS[2].identity}\n`)).spare, [...KIT.spare, KEYS[2].identity]);
});

t.test('stored kits stay readable', async (t) => {
  const expected = read(fixture('archive.kit'));

  t.strictSame(read(fixture('0.4.0.kit')), expected);
  t.strictSame(read(cut(fixture('0.4.0.kit'), 80)), expected);
  t.ok(isKit(fixture('0.4.0.kit').replace(/\s/g, '')), 'the policy parser would quote its keys');
  t.strictSame(read(fixture('encoded-copy.kit').replace(/\s/g, '')), { ...expected, revision: 3 });
});
