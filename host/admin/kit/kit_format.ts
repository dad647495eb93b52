/**
 * The text of a recovery kit: a policy, and the local files that its targets need.
 *
 *   scoutfs recovery kit 1
 *   archive: ID
 *   created: TIME
 *   revision: NUMBER
 *   [policy]            also [identity PATH], [keys PATH], [ca PATH], [tape TARGET], [spare]
 *   | a line of the file
 *   sha256: HEX
 *
 * Invariants
 *   - every later release reads this format (docs/reference/recovery-kit.md)
 *   - a kit has only files that its policy names, so it cannot install any other
 *   - the checksum ignores what editors and password managers change, such as line ends
 *   - wrapped lines and typographic characters are repaired only if the checksum then matches
 *   - no error quotes a line, because it could be a secret
 */
import { hash } from 'node:crypto';
import type { Policy, PolicyFile } from '../../archiver.js';
import { parseIdentities, readPolicy } from '../../archiver.js';
import { isoText, parseDate } from '../../env/calendar.js';
import { errnoError } from '../../observe/errors.js';

const FORMAT = 1;
const TITLE = /^[>\t\f \u00a0]*scoutfs recovery kit (\d{1,9})[^\S\n]*$/m;
const SECTION = /^\[(policy|spare|(?:identity|keys|ca|tape) .+)\]$/;
const LINE_START = new RegExp(String.raw`^(?:[|#]|\[(?:policy|spare)\]|`
  + String.raw`\[(?:identity|keys|ca|tape)(?: |$)|archive: \w|(?:created|revision): \d)`);
const MAIL_QUOTE = /^>(?:[ >]*>)? ?/;
const IDENTITY = /AGE-SECRET-KEY-1\w+/gi;
const EDITED = 'edited';

export interface KitFile {
  kind: 'identity' | 'keys' | 'ca' | 'tape';
  /** The path in the policy; for `tape`, the name of the target. */
  name: string;
  text: string;
}

export interface Kit extends PolicyFile {
  /** Null if the kit was written before the archive was created. */
  archiveId: string | null;
  createdMs: number;
  /** A positive integer that orders the policies of an archive. Absent in earlier kits. */
  revision?: number | undefined;
  files: KitFile[];
  /** Identities that are neither used nor installed: offline and former ones. */
  spare: string[];
}

/** Also if its first lines are lost, so that the policy parser does not quote from it. */
export const isKit = (text: string): boolean => TITLE.test(text) || /^\[policy\]\s*$/m.test(text);

/** The files that a kit for this policy can have, each with the first target that needs it. */
export function filesOf({ targets }: Policy): (Omit<KitFile, 'text'> & { target: string })[] {
  const all = targets.flatMap((spec) => {
    const s3 = spec.kind === 's3' ? spec : undefined;
    const names = [['identity', spec.encrypt?.identity], ['keys', s3?.keys], ['ca', s3?.ca],
      ['tape', spec.kind === 'command' ? spec.name : undefined]] as const;
    return names.flatMap(([kind, name]) =>
      (name === undefined ? [] : { kind, name, target: spec.name }));
  });
  return all.filter((file) => all.find(({ name }) => name === file.name) === file);
}

/** A text as it comes back from a kit. */
export function normalized(text: string): string {
  return `${text.trimEnd().split('\n').map((line) => line.trimEnd()).join('\n')}\n`;
}

const isSignificant = (line: string): boolean => line !== '' && !line.startsWith('#');

function checksumOf(lines: readonly string[]): string {
  return hash('sha256', lines.filter(isSignificant).map((line) => `${line}\n`).join(''));
}

function instructions({ policy, files }: Kit): string[] {
  const tapes = files.filter(({ kind }) => kind === 'tape');
  const programs = policy.targets.flatMap((spec) => (spec.kind === 'command' ? spec.command : []));
  const folders = policy.targets.flatMap((spec) => (spec.kind === 'folder' ? spec.folder : []));
  return [
    'This file has the policy and the secret keys of an archive. Anyone who has it can',
    'read and delete the archive. Keep it in a safe place, away from the host and the targets.',
    '',
    'To recover on a blank host, install scoutfs and work as root. KIT is this file.',
    ...[...new Set(programs)].map((path) => `The host needs the program ${path}`),
    ...folders.map((path) => `The host needs the target directory ${path}`),
    ...tapes.length === 0 ? [] : ['', 'First read the tapes:',
      '  scoutfs archive kit --install KIT',
      ...tapes.map(({ name }) => `  scoutfs tape scan --target ${name}`)],
    '',
    'Test the kit:',
    '  scoutfs archive kit --check KIT',
    'Get some files, without a volume:',
    '  scoutfs archive restore --policy KIT --to DESTINATION PATH',
    'Get all files, on blank devices (add --drill for a trial):',
    '  scoutfs setup --from-kit KIT --meta META-DEVICE --data DATA-DEVICE MOUNT',
    'Or on an empty volume that you have created and mounted:',
    '  scoutfs archive rebuild -p MOUNT KIT',
    '  scoutfs archive run -p MOUNT',
    'If the original volume is gone for good:',
    '  scoutfs archive takeover -p MOUNT',
    '',
    'If a target is lost or a key has changed, edit a copy of this file, and replace its last',
    `line with "sha256: ${EDITED}".`,
  ];
}

export function encodeKit(kit: Kit): string {
  const section = (title: string, text: string): string[] => ['', `[${title}]`,
    ...text.trimEnd().split('\n').map((line) => `| ${line}`)];
  const lines = [
    `scoutfs recovery kit ${FORMAT}`, '', ...instructions(kit).map((line) => `# ${line}`), '',
    ...kit.archiveId === null ? [] : [`archive: ${kit.archiveId}`],
    `created: ${isoText(kit.createdMs)}`,
    ...kit.revision === undefined ? [] : [`revision: ${kit.revision}`],
    ...section('policy', kit.text),
    ...kit.files.flatMap(({ kind, name, text }) => section(`${kind} ${name}`, text)),
    ...kit.spare.length === 0 ? [] : [...section('spare', kit.spare.join('\n')),
      '# To use one of these, copy its line to an [identity] section.'],
  ].map((line) => line.trimEnd());
  return `${lines.join('\n')}\n\nsha256: ${checksumOf(lines)}\n`;
}

/** Empty for an invalid identity, or one of another type than X25519. */
export function recipientOf(line: string): string {
  try {
    return parseIdentities(line, '')[0]?.recipient ?? '';
  } catch {
    return '';
  }
}

/** Joins wrapped lines. The others keep their numbers. */
function unwrapped(lines: readonly string[], separator: string): string[] {
  const joined = lines.map((): string[] => []);
  let last = 0;
  for (const [i, line] of lines.entries()) {
    if (LINE_START.test(line.trimStart()) || TITLE.test(line)) last = i;
    if (line !== '') joined[last]?.push(line);
  }
  return joined.map((parts) => parts.join(separator).trim());
}

/** What the lines may have been before a mail program, printer or word processor changed them. */
function* possibleOriginals(lines: readonly string[]): Generator<string[]> {
  const ascii = lines.map((line) => line.replace(/\p{Zs}/gu, ' ').replace(/\p{Cf}/gu, '')
    .replace(/[\u201c-\u201e]/g, '"').replace(/[\u2018-\u201a]/g, "'"));
  for (const each of [lines, ascii]) {
    const trimmed = each.map((line) => line.trim());
    yield trimmed;
    yield unwrapped(trimmed, ' ');
    yield unwrapped(each, '');
  }
}

function mismatchText(lines: readonly string[]): string {
  const typo = lines.findIndex((line) => line.match(IDENTITY)?.some((k) => recipientOf(k) === ''));
  return `the recovery kit does not match its checksum: ${typo < 0
    ? 'a character, a line break or the indentation has changed'
    : `the key in line ${typo + 1} is mistyped or wrapped`}; correct it or use another copy, or `
    + `if you have edited it, replace its last line with "sha256: ${EDITED}"`;
}

/** @returns the lines before the checksum; those up to the title are empty */
function verifiedLines(lines: readonly string[], shown: string): string[] {
  const refuse = (why: string): Error => errnoError('EINVAL', `${shown}: ${why}`);
  const start = lines.findIndex((line) => TITLE.test(line));
  if (start < 0) throw refuse('not a recovery kit, or its first line is missing; use another file');
  const format = Number(TITLE.exec(lines[start] ?? '')?.[1]);
  if (format !== FORMAT) {
    throw refuse(`recovery kit format ${format} is not supported; use a newer release`);
  }
  if (lines.findLastIndex((line) => TITLE.test(line)) !== start) {
    throw refuse('it has several recovery kits; put each into a file of its own');
  }
  const end = lines.findIndex((line, i) => i > start && line.trim().startsWith('sha256:'));
  if (end < 0) {
    throw refuse('the recovery kit is truncated: it has no sha256 line; use another copy');
  }
  // This line can be wrapped too.
  const last = lines.slice(end).join('').replace(/\s/g, '').toLowerCase();
  for (const original of possibleOriginals(lines.slice(0, end))) {
    const accepted = [EDITED, checksumOf(original.slice(start))];
    if (accepted.some((sum) => last.startsWith(`sha256:${sum}`))) {
      return original.fill('', 0, start + 1);
    }
  }
  throw refuse(mismatchText(lines));
}

function revisionOf(value: string | undefined, shown: string): Pick<Kit, 'revision'> {
  if (value === undefined) return {};

  const revision = Number(value);
  if (/^[1-9]\d*$/.test(value) && Number.isSafeInteger(revision)) return { revision };

  throw errnoError('EINVAL', `${shown}: the revision of the recovery kit is not a positive `
    + 'integer; correct or remove the line that begins with "revision:"');
}

/** @param text with LF line ends @throws EINVAL */
export function decodeKit(text: string, shown: string): Kit {
  const [fields, sections] = [new Map<string, string>(), new Map<string, string[]>()];
  let current: string[] | null = null;
  const lines = text.split('\n').map((line) => line.replace(MAIL_QUOTE, ''));
  for (const [i, line] of verifiedLines(lines, shown).entries()) {
    if (!isSignificant(line)) continue;
    const [title, field] = [SECTION.exec(line)?.[1], /^(\w+):(.*)$/.exec(line)];
    if (title !== undefined && !sections.has(title)) {
      sections.set(title, current = []);
    } else if (current !== null && line.startsWith('|')) {
      current.push(line.replace(/^\| ?/, ''));
    } else if (current === null && !line.startsWith('|')) {
      if (field !== null) fields.set(field[1] ?? '', field[2]?.trim() ?? '');
    } else {
      throw errnoError('EINVAL', `${shown}:${i + 1}: ${title === undefined
        ? 'invalid line; each line of a section must begin with "| "'
        : 'this section appears twice; remove one'}`);
    }
  }
  const textOf = (title: string): string => normalized(sections.get(title)?.join('\n') ?? '');
  const file = readPolicy(Buffer.from(textOf('policy')), `${shown} [policy]`);
  const files = filesOf(file.policy).flatMap(({ kind, name }) =>
    (sections.has(`${kind} ${name}`) ? { kind, name, text: textOf(`${kind} ${name}`) } : []));
  // Editing a target out of the policy must not lose its identities.
  const spare = [...sections.keys()].filter((title) => /^(?:spare|identity)/.test(title) &&
    !files.some(({ name }) => title === `identity ${name}`)).map(textOf).flatMap(identityLines);
  // Nor must an update lose one that was appended to the file, or put into a comment.
  const loose = lines.flatMap((line) => (/^\s*\|/.test(line) ? [] : line.match(IDENTITY) ?? []))
    .filter((key) => recipientOf(key) !== '').flatMap(identityLines);
  const known = [...spare, ...files.flatMap((each) => identityLines(each.text))];
  spare.push(...new Set(loose.filter((key) => !known.includes(key))));
  return { ...file, files, spare, archiveId: fields.get('archive') ?? null,
    createdMs: parseDate(fields.get('created') ?? '')?.ms ?? 0,
    ...revisionOf(fields.get('revision'), shown) };
}

/** The identities of any type in an identity file, in upper case. */
export function identityLines(text: string): string[] {
  return text.split('\n').map((line) => line.replace(/#.*/s, '').trim().toUpperCase())
    .filter((line) => line !== '');
}
