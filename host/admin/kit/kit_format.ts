/**
 * The text of a recovery kit: a policy, and the local files that its targets need.
 *
 *   scoutfs recovery kit 1
 *   archive: ID
 *   created: TIME
 *   revision: NUMBER
 *   mount_options: LIST
 *   [policy]            also [identity PATH], [keys PATH], [ca PATH], [tape TARGET], [spare]
 *   | a line of the file
 *   # 01/21: DIGITS     the encoded copy of the lines above (encoded_copy.ts)
 *   sha256: HEX
 *
 * Invariants
 *   - every later release reads this format (docs/reference/recovery-kit.md)
 *   - a kit has only files that its policy names, so it cannot install any other
 *   - no error quotes a line, because it could be a secret
 */
import type { Policy, PolicyFile } from '../../archiver.js';
import { readPolicy } from '../../archiver.js';
import { isoText, parseDate } from '../../env/calendar.js';
import { errnoError } from '../../observe/errors.js';
import { compact } from './compact_text.js';
import { encodeCopy, hasEncodedCopy } from './encoded_copy.js';
import { EDITED, FORMAT, TITLE, checksumOf, isSignificant, recipientOf } from './kit_checksum.js';
import type { Warn } from './kit_source.js';
import { linesOfKit } from './kit_source.js';

const SECTION = /^\[(policy|spare|(?:identity|keys|ca|tape) .+)\]$/;
/** As in fstab. */
const NO_OPTIONS = 'defaults';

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
  /** Absent unless they were recorded. As read: use them only through `portableOptions`. */
  mountOptions?: readonly string[] | undefined;
  files: KitFile[];
  /** Identities that are neither used nor installed: offline and former ones. */
  spare: string[];
}

/** Also if its first lines are lost, so that the policy parser does not quote from it. */
export function isKit(text: string): boolean {
  if (TITLE.test(text) || /^\[policy\]\s*$/m.test(text)) return true;

  const unquoted = compact(text).replaceAll('>', '');
  return unquoted.includes('[policy]|') || hasEncodedCopy(unquoted);
}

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

/** When wrapped, no part of them may look like a line of data (readable_part.ts). */
function instructions({ policy, files, spare }: Kit): string[] {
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
    'Get all files, on blank or surviving devices (--dry-run shows the plan):',
    '  scoutfs recover KIT --meta META-DEVICE --data DATA-DEVICE MOUNT',
    'Or on an empty volume that you have created and mounted:',
    '  scoutfs archive rebuild -p MOUNT KIT',
    '  scoutfs archive run -p MOUNT',
    'If the original volume is gone for good:',
    '  scoutfs archive takeover -p MOUNT',
    '',
    'If a target is lost or a key has changed, edit a copy of this file, and replace its last',
    `line with "sha256: ${EDITED}".`,
    ...spare.length === 0 ? [] : ['To use a spare identity, copy its line to an identity section.'],
    '',
    'The numbered lines at the end are an encoded copy of this kit, including its secret keys.',
    'To enter the kit from paper, type only those lines. Case and spaces do not matter there.',
  ];
}

export function encodeKit(kit: Kit): string {
  const section = (title: string, text: string): string[] => ['', `[${title}]`,
    ...text.trimEnd().split('\n').map((line) => `| ${line}`)];
  const title = `scoutfs recovery kit ${FORMAT}`;
  const comments = instructions(kit).map((line) => `# ${line}`.trimEnd());
  const body = [
    ...kit.archiveId === null ? [] : [`archive: ${kit.archiveId}`],
    `created: ${isoText(kit.createdMs)}`,
    ...kit.revision === undefined ? [] : [`revision: ${kit.revision}`],
    ...kit.mountOptions === undefined ? []
      : [`mount_options: ${kit.mountOptions.join() || NO_OPTIONS}`],
    ...section('policy', kit.text),
    ...kit.files.flatMap(({ kind, name, text }) => section(`${kind} ${name}`, text)),
    ...kit.spare.length === 0 ? [] : section('spare', kit.spare.join('\n')),
  ].map((line) => line.trimEnd());

  const data = [title, ...body];
  const copy = encodeCopy(`${data.join('\n')}\n`);
  const checksum = `sha256: ${checksumOf(data)}`;

  return `${[title, '', ...comments, '', ...body, '', ...copy, '', checksum].join('\n')}\n`;
}

function revisionOf(value: string | undefined, shown: string): Pick<Kit, 'revision'> {
  if (value === undefined) return {};

  const revision = Number(value);
  if (/^[1-9]\d*$/.test(value) && Number.isSafeInteger(revision)) return { revision };

  throw errnoError('EINVAL', `${shown}: the revision of the recovery kit is not a positive `
    + 'integer; correct or remove the line that begins with "revision:"');
}

/** @param text with LF line ends @throws EINVAL */
export function decodeKit(text: string, shown: string, warn: Warn = () => undefined): Kit {
  const { lines, looseIdentities } = linesOfKit(text, shown, warn);

  const fields = new Map<string, string>();
  const sections = new Map<string, string[]>();
  let current: string[] | null = null;
  for (const [i, line] of lines.entries()) {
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
  const loose = looseIdentities.filter((key) => recipientOf(key) !== '').flatMap(identityLines);
  const known = [...spare, ...files.flatMap((each) => identityLines(each.text))];
  spare.push(...new Set(loose.filter((key) => !known.includes(key))));
  const mountOptions =
    fields.get('mount_options')?.split(',').filter((each) => ![NO_OPTIONS, ''].includes(each));
  return { ...file, files, spare, archiveId: fields.get('archive') ?? null,
    createdMs: parseDate(fields.get('created') ?? '')?.ms ?? 0,
    ...revisionOf(fields.get('revision'), shown), ...mountOptions && { mountOptions } };
}

/** The identities of any type in an identity file, in upper case. */
export function identityLines(text: string): string[] {
  return text.split('\n').map((line) => line.replace(/#.*/s, '').trim().toUpperCase())
    .filter((line) => line !== '');
}
