/**
 * `scoutfs setup --target` on a volume that has its archive: adds the targets that the policy
 * lacks, and gives this host the key files of those that it has.
 *
 * Invariants
 *   - a new target is encrypted if any present one is, and compressed likewise
 *   - the new targets are tested before a key or the policy is written
 *   - the files that the policy names are installed before it is stored
 *   - the kit has a new recovery identity before the policy names its recipient
 *   - no key file is replaced
 */
import * as fs from 'node:fs';
import { resolve } from 'node:path';
import type { NewTarget, Policy, PolicyFile, S3Spec, TargetEffects, TargetSpec }
  from '../../archiver.js';
import {
  Context, addTargets, formOf, formerTargets, locationOf, openMountedVolume, overlap, readCa,
  readPolicy, retiredForm, targetLines, testNewTargets, testReading,
} from '../../archiver.js';
import { realTargetIo } from '../../env/archive_io.js';
import { keepingAlive } from '../../env/keep_alive.js';
import { createFile } from '../../env/os/whole_file.js';
import { asScoutfsError } from '../../observe/errors.js';
import { makeLog } from '../../observe/log.js';
import { printable, shellWord } from '../../util/text.js';
import { effectsOf } from '../archive/effects.js';
import { checkFoldersRespond } from '../archive/hung_folders.js';
import { outdatedKitText, writeKit } from '../archive/kit_file.js';
import { createFolders, locationOptionsOf } from '../archive/policy_file.js';
import { areSameKeys, givenKeys, givenKeysPath, installedKeys } from './access_keys.js';
import {
  checkDistinct, checkLocations, checkUnclaimed, kitPathOf, presentKit, targetEffects,
} from './archive.js';
import { effectsWithKeys, keyFailureText } from './key_rotation.js';
import { NO_ENCRYPT, checkEncryptedForSetup } from './plain_targets.js';
import type { Setup, Step } from './plan.js';
import { refuse } from './plan.js';
import type { Fields, GivenTarget, WantedPolicy } from './policy.js';
import {
  checkS3Options, keysText, namedTargets, planEncryption, planS3, policyOf, targetsWith,
} from './policy.js';
import { changePolicy } from './policy_change.js';
import { checkRecordedDirectories } from './shared_targets.js';
import type { Stored } from './stored_archive.js';
import { namesOf } from './stored_archive.js';
import { withContext } from './summary.js';
import { SAME_DISK, checkSeparateDisk } from './target_checks.js';
import { matchTargets } from './target_match.js';
import type { VolumePlan } from './volume.js';

function checkSeparate(testable: readonly TargetSpec[], present: readonly TargetSpec[]): void {
  for (const spec of testable) {
    const other = present.find((each) => overlap(each, spec));
    if (other === undefined) continue;
    refuse(`${locationOf(spec)} overlaps target ${other.name} (${locationOf(other)}): give each `
      + 'target its own directory or prefix');
  }
}

interface Addition {
  archiveId: string;
  /** A retired target keeps its name for as long as the volume records copies on it. */
  former: readonly string[];
  /** Whether the administrator has chosen the name. */
  isNamed: boolean;
  /** The policy with the added targets. */
  next: Policy;
}

/** @returns whether the location is a retired target of this archive */
async function checkReturning(s: Setup, effects: TargetEffects, spec: TargetSpec,
  { archiveId, former, isNamed, next }: Addition): Promise<boolean> {
  // The checks of a new target report a location that cannot be read.
  const form = await keepingAlive(() => retiredForm(effects, spec, archiveId)).catch(() => null);
  const location = locationOf(spec);
  const edit = `"scoutfs archive policy -p ${shellWord(s.dir)} FILE"`;

  if (form === null) {
    if (!former.includes(spec.name)) return false;
    refuse(`${spec.name} is the name of a retired target, and ${location} is not marked as one: `
      + `choose another name, or bring that target back with ${edit}`);
  }

  const wanted = formOf(next.targets.find(({ name }) => name === spec.name) ?? spec);
  if (form !== wanted) {
    refuse(`${location} is a retired target that was created ${form}, so it cannot be added ${
      wanted}: bring it back with its former settings, using ${edit}`);
  }
  if (!isNamed && former.length > 0) {
    refuse(`${location} is a retired target of this archive, so add it with its former name: ${
      former.map((name) => `--target ${shellWord(`${name}=${location}`)}`).join(' or ')}`);
  }
  return true;
}

async function siteFields(s: Setup, { targets }: Policy,
  made: Pick<WantedPolicy, 'steps' | 'spare'>): Promise<Fields> {
  const isCompressed = s.args.flag('compress') || targets.some((t) => t.compress !== undefined);
  const compression = isCompressed ? { compress: 'gzip' } : {};
  if (s.args.flag(NO_ENCRYPT.long)) return compression;

  const site = targets.find(({ encrypt }) => encrypt !== undefined)?.encrypt;
  if (site === undefined) {
    return { ...compression, ...s.args.flag('encrypt') && await planEncryption(s, made) };
  }
  return { ...compression, encrypt: site.recipients, identity: site.identity,
    ...site.recipients.length === 1 && { recipients: '1' } };
}

/** The command as each other host needs it. */
function otherHostsNote(s: Setup, added: readonly TargetSpec[], newKey: string | undefined):
string {
  const words = added.flatMap((spec) => (spec.kind === 'command' ? []
    : ['--target', shellWord(`${spec.name}=${locationOf(spec)}`)]));
  const files = { 's3-keys': 'KEYS-FILE', 'ca': 'CA-FILE' };
  const needs = added.flatMap((spec) =>
    (spec.kind === 'folder' ? `mount the same shared storage at ${spec.folder}` : []));

  for (const [option, placeholder] of Object.entries(files)) {
    const path = s.args.value(option);
    if (path === undefined) continue;
    words.push(`--${option}`, placeholder);
    needs.push(`copy ${resolve(path)}`);
  }
  words.push(...s.args.values('profile').flatMap((name) => ['--profile', shellWord(name)]));
  if (newKey !== undefined) needs.push(`copy ${newKey} to the same path`);

  const command = ['scoutfs', 'setup', ...words, shellWord(s.dir)].join(' ');
  return printable(`On each other host, ${needs.join(', ')}, and run: ${command}`);
}

function extend(s: Setup, file: PolicyFile, targets: readonly NewTarget[]): PolicyFile {
  const edit = `"scoutfs archive policy -p ${shellWord(s.dir)} FILE"`;
  const names = targets.map(({ name }) => name).join(', ');
  const { text, skippedRules } = addTargets(file.text, file.policy, targets) ??
    refuse(`${names} cannot be inserted into the stored policy: add that yourself with ${edit}`);

  for (const nr of skippedRules) {
    s.warn(`rule ${nr} names only some targets, so its files get no copy on ${names}: to change `
      + `that, use ${edit}`);
  }
  return readPolicy(Buffer.from(text), 'the new policy');
}

/** The only copy of a new recovery identity. */
function spareStep(s: Setup, stored: Stored, next: PolicyFile, spare: readonly string[]): Step {
  const path = kitPathOf(s);
  presentKit(s, stored);
  return { name: 'identity_kit', isDone: false,
    text: `Write the offline identity to the recovery kit ${path}`,
    run: () => writeKit(path, { policy: next, archiveId: stored.id, spare }, s.io) };
}

/** @param base the stored policy from which `next` was made */
async function store(s: Setup, base: PolicyFile, next: PolicyFile): Promise<void> {
  const logged: string[] = [];
  const log = makeLog('warn', (_, text) => { logged.push(text); });
  await using volume = await openMountedVolume(s.dir);
  await using ctx = await Context.open(effectsOf(volume, s.io, log));
  if (ctx.policyText !== base.text) {
    refuse('another command has changed the policy meanwhile: let it finish');
  }

  // The plan has printed some of the warnings, and a later step may update the kit.
  const { warnings } = await changePolicy(ctx, volume, next, { ...s.io, err: () => undefined },
    { ...locationOptionsOf(s.args), sameDisk: s.args.flag(SAME_DISK.long),
      noEncrypt: s.args.flag(NO_ENCRYPT.long) });
  const kitWarning = await withContext(s, (now) => outdatedKitText(now, s.dir));
  for (const text of [...warnings, ...logged]) if (text !== kitWarning) s.warn(text);
}

async function planAdded(s: Setup, v: VolumePlan, stored: Stored, file: PolicyFile,
  given: readonly GivenTarget[]): Promise<Step[]> {
  if (stored.isDrill) refuse(`${s.dir} is a drill, which never writes to a target: omit --target`);
  await checkFoldersRespond(file.policy);
  const former = await withContext(s, formerTargets);
  const named = namedTargets(given, [...file.policy.targets.map(({ name }) => name), ...former]);

  const made: Pick<WantedPolicy, 'steps' | 'spare'> = { steps: [], spare: [] };
  const common = await siteFields(s, file.policy, made);
  const stem = named.find(({ isS3 }) => isS3)?.name ?? '';
  const s3 = await planS3(s, named, { keys: `${stem}.keys`, ca: `${stem}.ca.pem` }, made.steps);

  const testable = policyOf(targetsWith(named, s3.now, {})).policy.targets;
  checkSeparate(testable, file.policy.targets);
  const targets = targetsWith(named, s3.later, common);
  const next = extend(s, file, targets);
  await checkLocations(s, v, next.policy, file.policy.targets);
  if (!s.args.flag(SAME_DISK.long)) checkSeparateDisk(next.policy, file.policy, v);

  const fresh: TargetSpec[] = [];
  for (const spec of testable) {
    const isNamed = given.some(({ name }) => name === spec.name);
    const isReturning = await checkReturning(s, targetEffects(s, s3.givenFiles), spec,
      { archiveId: stored.id, former, isNamed, next: next.policy });
    if (!isReturning) fresh.push(spec);
  }
  await checkUnclaimed(s, v, { testable: fresh, givenFiles: s3.givenFiles },
    { id: stored.id, targets: file.policy.targets });
  checkDistinct(testable);
  if (!s.args.flag(NO_ENCRYPT.long)) {
    checkEncryptedForSetup(next.policy.targets, file.policy.targets);
  }

  const names = namesOf({ targets: testable });
  s.notes.push(`The agents now copy the existing files, also released ones, to ${names}.`);
  if (v.cluster !== undefined) {
    const newKey = made.spare.length > 0 ? String(common['identity']) : undefined;
    s.notes.push(otherHostsNote(s, testable, newKey));
  }

  const lines = targets.flatMap(targetLines).join('\n').replace(/age1\w{58}/g, 'age1...');
  return [
    { name: 'targets', text: `Test writing to ${names}`, isDone: false,
      run: async () => {
        createFolders(testable, next.policy.targets);
        await keepingAlive(() => testNewTargets(targetEffects(s, s3.givenFiles), testable))
          .catch((e: unknown) => refuse(keyFailureText(s, e)));
      } },
    ...made.steps,
    ...made.spare.length > 0 ? [spareStep(s, stored, next, made.spare)] : [],
    { name: 'policy', isDone: false,
      text: `Add ${names} to the policy\n${lines}\n${s3.remark}`.trimEnd(),
      run: () => keepingAlive(() => store(s, file, next)) },
  ];
}

function copyStep(from: string, to: string, text: string | null): Step {
  return { name: 'copy', text: `Copy ${from} to ${to}`, isDone: text === null,
    // Targets can share a file.
    run: () => { if (text !== null && !fs.existsSync(to)) createFile(to, text); } };
}

/** @returns the path under which the certificate can be read now, and the step that installs it */
async function planCa(s: Setup, { name, ca }: S3Spec): Promise<{ now?: string; steps: Step[] }> {
  const from = s.args.value('ca');
  if (from === undefined || ca === undefined) return { steps: [] };
  if (!fs.existsSync(ca)) {
    const text = await readCa(name, resolve(from), realTargetIo);
    return { now: resolve(from), steps: [copyStep(resolve(from), ca, text)] };
  }

  const read = (path: string): Promise<string> => readCa(name, resolve(path), realTargetIo);
  if (fs.existsSync(from) && await read(from) !== await read(ca)) {
    refuse(`${resolve(from)} differs from ${ca}, which is in use: to change that, copy the file `
      + 'over it');
  }
  return { steps: [copyStep(resolve(from), ca, null)] };
}

/** The files of a bucket that the policy has. A missing keys file is tested, and installed. */
async function planBucketFiles(s: Setup, stored: Stored, spec: S3Spec): Promise<Step[]> {
  const ca = await planCa(s, spec);
  const from = givenKeysPath(s);
  if (fs.existsSync(spec.keys)) {
    if (!s.args.flag('s3-keys')) return ca.steps;

    // The original may have been deleted after the first run.
    if (fs.existsSync(from) &&
      !areSameKeys(await givenKeys(s, spec.profile), await installedKeys(spec))) {
      refuse(`${from} differs from ${spec.keys}, which is in use: omit --s3-keys, or replace the `
        + `keys with "scoutfs setup --s3-keys ${shellWord(from)} ${shellWord(s.dir)}"`);
    }
    return [...ca.steps, copyStep(from, spec.keys, null)];
  }
  if (!s.args.flag('s3-keys')) {
    refuse(`target ${spec.name}: this host lacks ${spec.keys}: give --s3-keys FILE`);
  }

  const keys = await givenKeys(s, spec.profile);
  const testable = { ...spec, ...ca.now !== undefined && { ca: ca.now } };
  const effects = effectsWithKeys(s, spec, keys);
  const fail = (e: unknown): never => refuse(keyFailureText(s, e));
  await keepingAlive(() => testReading(effects, testable, stored.id)).catch(fail);

  return [
    { name: 'targets', text: `Test writing to ${spec.name}`, isDone: stored.isDrill,
      run: () => keepingAlive(() => testNewTargets(effects, [testable])).catch(fail) },
    ...ca.steps, copyStep(from, spec.keys, keysText(keys, spec.profile)),
  ];
}

/** A host that lacks the shared storage of a new target must not be called ready. */
async function checkDirectories(s: Setup, stored: Stored, policy: Policy): Promise<void> {
  await checkFoldersRespond(policy);

  for (const spec of policy.targets.filter((each) => each.kind === 'folder')) {
    await testReading(targetEffects(s), spec, stored.id).catch((e: unknown) =>
      refuse(`this host cannot use ${asScoutfsError(e).message}; mount the same storage at ${
        spec.folder} on every host`));
  }
  await withContext(s, (ctx) => checkRecordedDirectories(ctx, policy));
}

/** @param isRepeat the first command of the site, which also succeeds while a target is down */
export async function planTargets(s: Setup, v: VolumePlan, stored: Stored, file: PolicyFile,
  isRepeat: boolean): Promise<Step[]> {
  const { present, added } = matchTargets(s, file.policy);
  const addsBucket = added.some(({ isS3 }) => isS3);
  const buckets = addsBucket ? [] : present.filter((spec) => spec.kind === 's3');
  checkS3Options(s, addsBucket || buckets.length > 0);

  if (v.cluster !== undefined && !isRepeat) {
    await checkDirectories(s, stored, { ...file.policy, targets: present });
  }
  const steps: Step[] = [];
  for (const spec of buckets) steps.push(...await planBucketFiles(s, stored, spec));

  if (added.length > 0) return [...steps, ...await planAdded(s, v, stored, file, added)];
  return [...steps, { name: 'policy', text: `Add ${namesOf({ targets: present })} to the policy`,
    isDone: true, run: () => undefined }];
}
