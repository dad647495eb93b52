/**
 * The policy that `scoutfs setup` makes from `--target`, and the key files that it names.
 *
 * Invariants
 *   - the same options give the same policy, because a second run reuses the recipients
 *   - secrets stay in memory until their step runs, and are in no step's text
 */
import * as fs from 'node:fs';
import { join, resolve } from 'node:path';
import type { PolicyFile, TargetSpec } from '../../archiver.js';
import { newIdentity, parseIdentities, parseKeys, readCa, readPolicy } from '../../archiver.js';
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

type Fields = Record<string, string | readonly string[] | undefined>;

const S3_OPTIONS = ['s3-keys', 'profile', 'region', 'ca', 'billed-egress'];
export const TARGET_OPTIONS = [...S3_OPTIONS, 'encrypt', 'compress'];

/** Stated in the policy, so that the choice is in the plan and not in a warning after it. */
const FULL_READS = { confirm: 'read', verify_sample: '100%' };
const SAMPLED_READS = { confirm: 'checksum', confirm_sample: '1%', verify_sample: '1%' };
const FULL_READS_TEXT = 'Every S3 object is downloaded after its upload and every 90 days, to '
  + 'verify it.\nIf the provider bills downloads, as AWS does, give --billed-egress.';

const RECALL_LINE = 'recall: range';

export const identityPathOf = (s: Setup): string => join(s.configDir, 'archive.age');

function targetsOf({ args }: Setup): { name: string; isS3: boolean; location: string }[] {
  const counts = { near: 0, far: 0 };
  return args.values('target').map((word) => {
    const [, name, location = ''] = /^(?:([\w-]+)=)?(.*)$/s.exec(word) ?? [];
    const isS3 = location.includes('://');
    if (!isS3 && !location.startsWith('/')) {
      throw new UsageError('a target is an absolute path, or https://HOST/BUCKET[/PREFIX]');
    }
    const stem = isS3 ? 'far' : 'near';
    return { name: name ?? `${stem}${++counts[stem] === 1 ? '' : counts[stem]}`, isS3,
      location: isS3 ? location.replace(/\/+$/, '') : resolve(location) };
  });
}

/** For an administrator who has given options, not the keys of a policy. */
export function withOptionAdvice(message: string): string {
  return message.replace("'ca: FILE' in the target", '--ca FILE')
    .replace('set region: ', 'give --region ')
    .replace("'profile: NAME' in the policy", '--profile NAME')
    .replace('profile in the policy', '--profile');
}

/** With a profile, only its keys: the others must not reach the kit and the other hosts. */
async function readAccessKeys(path: string, profile: string | undefined): Promise<string> {
  const text = await readGivenSecret(path);
  const keys = parseKeys(Buffer.from(text), profile);
  if (typeof keys === 'string') refuse(`keys file ${path}: ${withOptionAdvice(keys)}`);
  if (profile === undefined) return text;

  const lines = 'command' in keys
    ? [`credential_process = ${keys.command.map((word) => shellWord(word)).join(' ')}`]
    : [`aws_access_key_id = ${keys.accessKeyId}`, `aws_secret_access_key = ${keys.secretAccessKey}`,
      ...keys.sessionToken === undefined ? [] : [`aws_session_token = ${keys.sessionToken}`]];
  return [`[${profile}]`, ...lines, ''].join('\n');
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

async function planEncryption(s: Setup, { steps, spare }: Pick<WantedPolicy, 'steps' | 'spare'>):
Promise<Fields> {
  const identity = identityPathOf(s);
  const isDone = fs.existsSync(identity);
  const [own, recovery] = [newIdentity(s.io.env.random), newIdentity(s.io.env.random)];
  steps.push({ name: 'identity', text: `Create the encryption key ${identity}`, isDone,
    run: () => { createFile(identity, `# public key: ${own.recipient}\n${own.secret}\n`); } });
  const earlier = fs.existsSync(policyPathOf(s))
    ? readPolicyFile(policyPathOf(s)).policy.targets[0]?.encrypt?.recipients : undefined;
  if (earlier !== undefined) {
    return isDone ? { encrypt: earlier, identity }
      : refuse(`${identity} is missing: restore it with 'scoutfs archive kit --install KIT'`);
  }
  const [first = own] = isDone ? parseIdentities(await readSecretFile(identity), identity) : [];
  spare.push(recovery.secret);
  return { encrypt: [first.recipient, recovery.recipient], identity };
}

function policyOf(s: Setup, s3: Fields, common: Fields): PolicyFile {
  const lines = targetsOf(s).flatMap(({ name, isS3, location }) => {
    const fields: Fields = { ...isS3 ? { s3: location, ...s3 } : { folder: location }, ...common };
    return [`  ${name}:`, ...Object.entries(fields).filter(([, value]) => value !== undefined)
      .map(([key, value]) => `    ${key}: ${JSON.stringify(value)}`)];
  });
  const text = ['targets:', ...lines,
    'after: 5m', RECALL_LINE, 'release: {high: 85%, low: 75%}', 'keep: 30d', ''].join('\n');
  try {
    return readPolicy(Buffer.from(text), '--target');
  } catch (e) {
    // Line and column refer to a text that the user has not seen.
    throw new UsageError(asScoutfsError(e).message.replace(/(:\d+)+:/, ':'));
  }
}

export async function generatePolicy(s: Setup): Promise<WantedPolicy> {
  const { args } = s;
  const bucket = targetsOf(s).find(({ isS3 }) => isS3);
  const hasS3 = bucket !== undefined;
  const stray = S3_OPTIONS.find((name) => args.flag(name));
  if (!hasS3 && stray !== undefined) throw new UsageError(`--${stray} needs an S3 target`);
  if (hasS3 && !args.flag('s3-keys')) {
    throw new UsageError('an S3 target needs --s3-keys FILE, with the lines '
      + "'aws_access_key_id = ID' and 'aws_secret_access_key = SECRET'");
  }
  const made: Pick<WantedPolicy, 'steps' | 'spare'> = { steps: [], spare: [] };
  const profile = args.value('profile');
  const keys = await planCopy(s, 's3-keys', 's3.keys', made.steps,
    (path) => readAccessKeys(path, profile));
  const ca = await planCopy(s, 'ca', 'ca.pem', made.steps,
    (path) => readCa(bucket?.name ?? '', path, realTargetIo));
  const region = args.value('region');
  const common = { ...args.flag('compress') && { compress: 'gzip' },
    ...args.flag('encrypt') && await planEncryption(s, made) };
  const reads = args.flag('billed-egress') ? SAMPLED_READS : FULL_READS;
  const file = policyOf(s, { region, keys: keys?.later, profile, ca: ca?.later, ...reads }, common);
  return { ...made, ...hasS3 && reads === FULL_READS && { remark: FULL_READS_TEXT },
    file, textWithoutRecall: file.text.replace(`\n${RECALL_LINE}\n`, '\n'),
    givenFiles: new Map(keys === undefined ? [] : [[keys.now, keys.text]]),
    testable: policyOf(s, { region, keys: keys?.now, profile, ca: ca?.now }, {}).policy.targets };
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
