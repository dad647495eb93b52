/**
 * The policy that `scoutfs setup` makes from `--target`, and the key files that it names.
 *
 * Invariants
 *   - the same options give the same policy, because a second run reuses the recipients
 *   - secrets stay in memory until their step runs, and are in no step's text
 */
import * as fs from 'node:fs';
import { join, resolve } from 'node:path';
import type { KeySource, NewTarget, PolicyFile, TargetSpec } from '../../archiver.js';
import { newIdentity, parseIdentities, parseKeys, readCa, readPolicy, targetLines }
  from '../../archiver.js';
import { realTargetIo } from '../../env/archive_io.js';
import { readSecretFile } from '../../env/os/secret_file.js';
import { createFile } from '../../env/os/whole_file.js';
import { asScoutfsError } from '../../observe/errors.js';
import { shellWord } from '../../util/text.js';
import { readPolicyFile } from '../archive/policy_file.js';
import { UsageError } from '../args.js';
import type { Setup, Step } from './plan.js';
import { policyPathOf, readGivenSecret, refuse } from './plan.js';

export interface WantedPolicy {
  file: PolicyFile;
  /** The targets as they can be reached before `steps` have run. */
  testable: readonly TargetSpec[];
  /** The contents of their keys files, which an agent would refuse if a user owns them. */
  givenFiles?: Map<string, string>;
  /** Create the files that the policy names. */
  steps: Step[];
  /** Identities for the recovery kit only. */
  spare: string[];
  /** For the plan, below the policy. */
  remark?: string;
  /** What the same options mean for an archive that has no `recall` key. */
  textWithoutRecall?: string;
}

export type Fields = NewTarget['fields'];

export interface GivenTarget {
  name?: string;
  isS3: boolean;
  location: string;
}

/** The keys of the S3 targets in a policy. */
interface S3Plan {
  /** Before the steps have copied the files. */
  now: Fields;
  later: Fields;
  givenFiles: Map<string, string>;
  remark: string;
}

const S3_OPTIONS = ['s3-keys', 'profile', 'region', 'ca', 'billed-egress'];
/** These have no meaning without `--target`. */
export const TARGET_OPTIONS = ['region', 'ca', 'billed-egress', 'encrypt', 'compress'];

/** Stated in the policy, so that the choice is in the plan and not in a warning after it. */
const FULL_READS = { confirm: 'read', verify_sample: '100%' };
const SAMPLED_READS = { confirm: 'checksum', confirm_sample: '1%', verify_sample: '1%' };
const FULL_READS_TEXT = 'Every S3 object is downloaded after its upload and every 90 days, to '
  + 'verify it.\nIf the provider bills downloads, as AWS does, give --billed-egress.';

const RECALL_LINE = 'recall: range';

export const identityPathOf = (s: Setup): string => join(s.configDir, 'archive.age');

export function givenTargets({ args }: Setup): GivenTarget[] {
  return args.values('target').map((word) => {
    const [, name, location = ''] = /^(?:([\w-]+)=)?(.*)$/s.exec(word) ?? [];
    const isS3 = location.includes('://');
    if (!isS3 && !location.startsWith('/')) {
      throw new UsageError('a target is an absolute path, or https://HOST/BUCKET[/PREFIX]');
    }
    return { ...name !== undefined && { name }, isS3,
      location: isS3 ? location.replace(/\/+$/, '') : resolve(location) };
  });
}

/** A target without a name gets the first free one of near, near2, ... or far, far2, ... */
export function namedTargets(given: readonly GivenTarget[], taken: readonly string[] = []):
Required<GivenTarget>[] {
  const used = new Set([...taken, ...given.map(({ name }) => name)]);
  return given.map((target) => {
    const stem = target.isS3 ? 'far' : 'near';
    let name = target.name ?? stem;
    for (let nr = 2; target.name === undefined && used.has(name); nr++) name = `${stem}${nr}`;

    used.add(name);
    return { ...target, name };
  });
}

export function targetsWith(named: readonly Required<GivenTarget>[], s3: Fields, common: Fields):
NewTarget[] {
  return named.map(({ name, isS3, location }) =>
    ({ name, fields: { ...isS3 ? { s3: location, ...s3 } : { folder: location }, ...common } }));
}

/** For an administrator who has given options, not the keys of a policy. */
export function withOptionAdvice(message: string): string {
  return message.replace("'ca: FILE' in the target", '--ca FILE')
    .replace('keys in the recovery kit', 'keys of --s3-keys')
    .replace('set region: ', 'give --region ')
    .replace("'profile: NAME' in the policy", '--profile NAME')
    .replace('profile in the policy', '--profile');
}

/** A keys file that has nothing else. */
export function keysText(keys: KeySource, profile = 'default'): string {
  const lines = 'command' in keys
    ? [`credential_process = ${keys.command.map((word) => shellWord(word)).join(' ')}`]
    : [`aws_access_key_id = ${keys.accessKeyId}`, `aws_secret_access_key = ${keys.secretAccessKey}`,
      ...keys.sessionToken === undefined ? [] : [`aws_session_token = ${keys.sessionToken}`]];
  return [`[${profile}]`, ...lines, ''].join('\n');
}

/** With a profile, only its keys: the others must not reach the kit and the other hosts. */
async function readAccessKeys(path: string, profile: string | undefined): Promise<string> {
  const text = await readGivenSecret(path);
  const keys = parseKeys(Buffer.from(text), profile);
  if (typeof keys === 'string') refuse(`keys file ${path}: ${withOptionAdvice(keys)}`);
  return profile === undefined ? text : keysText(keys, profile);
}

/** The original may be deleted once it has been copied. @returns both paths, and the contents */
async function planCopy(s: Setup, option: string, name: string, steps: Step[],
  read: (path: string) => Promise<string>):
Promise<{ now: string; later: string; text: string } | undefined> {
  const given = s.args.value(option);
  if (given === undefined) return undefined;
  const [from, to] = [resolve(given), join(s.configDir, name)];
  const isDone = fs.existsSync(to);
  const text = await read(isDone && !fs.existsSync(from) ? to : from);
  if (isDone && await read(to) !== text) {
    refuse(`${from} differs from ${to}, which is in use: to change that, copy the file over it`);
  }
  steps.push({ name: 'copy', text: `Copy ${from} to ${to}`, isDone,
    run: () => { createFile(to, text); } });
  return { now: isDone ? to : from, later: to, text };
}

/** @param earlier the recipients that an unfinished run has chosen */
export async function planEncryption(s: Setup,
  { steps, spare }: Pick<WantedPolicy, 'steps' | 'spare'>, earlier?: string[]): Promise<Fields> {
  const identity = identityPathOf(s);
  const isDone = fs.existsSync(identity);
  const [own, recovery] = [newIdentity(s.io.env.random), newIdentity(s.io.env.random)];
  steps.push({ name: 'identity', text: `Create the encryption key ${identity}`, isDone,
    run: () => { createFile(identity, `# public key: ${own.recipient}\n${own.secret}\n`); } });
  if (earlier !== undefined) {
    return isDone ? { encrypt: earlier, identity }
      : refuse(`${identity} is missing: restore it with 'scoutfs archive kit --install KIT'`);
  }
  const [first = own] = isDone ? parseIdentities(await readSecretFile(identity), identity) : [];
  spare.push(recovery.secret);
  return { encrypt: [first.recipient, recovery.recipient], identity };
}

function earlierRecipients(s: Setup): string[] | undefined {
  return fs.existsSync(policyPathOf(s))
    ? readPolicyFile(policyPathOf(s)).policy.targets[0]?.encrypt?.recipients : undefined;
}

export function policyOf(targets: readonly NewTarget[]): PolicyFile {
  const lines = targets.flatMap(targetLines).map((line) => `  ${line}`);
  const text = ['targets:', ...lines,
    'after: 5m', RECALL_LINE, 'release: {high: 85%, low: 75%}', 'keep: 30d', ''].join('\n');
  try {
    return readPolicy(Buffer.from(text), '--target');
  } catch (e) {
    // Line and column refer to a text that the user has not seen.
    throw new UsageError(asScoutfsError(e).message.replace(/(:\d+)+:/, ':'));
  }
}

export function checkS3Options({ args }: Setup, hasS3: boolean): void {
  const stray = S3_OPTIONS.find((name) => args.flag(name));
  if (!hasS3 && stray !== undefined) throw new UsageError(`--${stray} needs an S3 target`);
}

/** @param files the names of the copies of `--s3-keys` and `--ca` */
export async function planS3(s: Setup, named: readonly Required<GivenTarget>[],
  files: { keys: string; ca: string }, steps: Step[]): Promise<S3Plan> {
  const { args } = s;
  const bucket = named.find(({ isS3 }) => isS3);
  if (bucket === undefined) return { now: {}, later: {}, givenFiles: new Map(), remark: '' };

  if (!args.flag('s3-keys')) {
    throw new UsageError('an S3 target needs --s3-keys FILE, with the lines '
      + "'aws_access_key_id = ID' and 'aws_secret_access_key = SECRET'");
  }

  const profile = args.value('profile');
  const region = args.value('region');
  const keys = await planCopy(s, 's3-keys', files.keys, steps,
    (path) => readAccessKeys(path, profile));
  const ca = await planCopy(s, 'ca', files.ca, steps,
    (path) => readCa(bucket.name, path, realTargetIo));
  const reads = args.flag('billed-egress') ? SAMPLED_READS : FULL_READS;
  return { now: { region, keys: keys?.now, profile, ca: ca?.now },
    later: { region, keys: keys?.later, profile, ca: ca?.later, ...reads },
    givenFiles: new Map(keys === undefined ? [] : [[keys.now, keys.text]]),
    remark: reads === FULL_READS ? FULL_READS_TEXT : '' };
}

export async function generatePolicy(s: Setup): Promise<WantedPolicy> {
  const { args } = s;
  const named = namedTargets(givenTargets(s));
  checkS3Options(s, named.some(({ isS3 }) => isS3));

  const made: Pick<WantedPolicy, 'steps' | 'spare'> = { steps: [], spare: [] };
  const { now, later, givenFiles, remark } =
    await planS3(s, named, { keys: 's3.keys', ca: 'ca.pem' }, made.steps);
  const common = { ...args.flag('compress') && { compress: 'gzip' },
    ...args.flag('encrypt') && await planEncryption(s, made, earlierRecipients(s)) };

  const file = policyOf(targetsWith(named, later, common));
  return { ...made, file, givenFiles, remark,
    textWithoutRecall: file.text.replace(`\n${RECALL_LINE}\n`, '\n'),
    testable: policyOf(targetsWith(named, now, {})).policy.targets };
}

/** The first difference outside comments; null if there is none. */
export function policyDifference(present: string, wanted: string): string | null {
  const [has = [], wants = []] = [present, wanted].map((text) =>
    text.split('\n').map((line) => line.trim()).filter((line) => !/^(#|$)/.test(line)));
  const at = [...has, null].findIndex((line, i) => line !== (wants[i] ?? null));
  if (at < 0) return null;
  const [own, other] = [has[at], wants[at]];
  if (own === undefined || (other !== undefined && wants.includes(own))) return `lacks '${other}'`;
  return other === undefined || has.includes(other) ? `also has '${own}'`
    : `has '${own}', not '${other}'`;
}

/** As `policyDifference`. No option selects `recall`, so a policy without that key is kept. */
export function differenceFromWanted(present: string, wanted: WantedPolicy): string | null {
  const hasRecall = /^recall:/m.test(present);
  const { file: { text }, textWithoutRecall = text } = wanted;
  return policyDifference(present, hasRecall ? text : textWithoutRecall);
}
