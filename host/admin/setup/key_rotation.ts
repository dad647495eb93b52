/**
 * `scoutfs setup --s3-keys FILE` without `--target`: replaces this host's access keys.
 *
 * Targets that have the same keys now form a group. The new keys replace those of each group whose
 * targets all accept them, so the file needs no word on which target it is for.
 *
 * Invariants
 *   - no file is replaced before all tests have passed
 *   - a group is never split, because the administrator revokes its old keys afterwards
 *   - a file is replaced by a rename, and every process rereads it within seconds
 *   - a file that has other keys too, or that another volume uses, is replaced only if it is the
 *     copy that setup has made for this volume
 */
import * as fs from 'node:fs';
import { dirname } from 'node:path';
import type { KeySource, Policy, S3Spec, TargetEffects } from '../../archiver.js';
import { KEYS_CACHE_MS, parseKeys, profilesIn, testReading, testWriting } from '../../archiver.js';
import { keepingAlive } from '../../env/keep_alive.js';
import { readSecretFile } from '../../env/os/secret_file.js';
import { replaceFile } from '../../env/os/whole_file.js';
import { asScoutfsError } from '../../observe/errors.js';
import { printable, shellWord } from '../../util/text.js';
import { areSameKeys, givenKeys, givenKeysPath, installedKeys } from './access_keys.js';
import { targetEffects } from './archive.js';
import type { Setup, Step } from './plan.js';
import { futurePath, refuse } from './plan.js';
import { keysText } from './policy.js';
import { otherConfiguration } from './set_aside.js';
import type { Stored } from './stored_archive.js';
import { namesOf } from './stored_archive.js';
import type { VolumePlan } from './volume.js';

interface Candidate {
  spec: S3Spec;
  old: KeySource | null;
  next: KeySource;
  /** Why the new keys cannot read the target; null if they can. */
  failure: string | null;
}

const namesIn = (candidates: readonly Candidate[]): string =>
  namesOf({ targets: candidates.map(({ spec }) => spec) });

/** Uses the new keys in memory. */
export function effectsWithKeys(s: Setup, spec: S3Spec, keys: KeySource): TargetEffects {
  return targetEffects(s, new Map([[spec.keys, keysText(keys, spec.profile)]]));
}

/** The S3 client takes keys in memory for those of a kit. */
export function keyFailureText(s: Setup, e: unknown): string {
  return asScoutfsError(e).message.replace('the recovery kit', () => givenKeysPath(s));
}

async function tryKeys(s: Setup, spec: S3Spec, archiveId: string): Promise<Candidate> {
  const next = await givenKeys(s, spec.profile);
  const failure = await testReading(effectsWithKeys(s, spec, next), spec, archiveId)
    .then(() => null, (e: unknown) => keyFailureText(s, e));
  return { spec, next, failure, old: await installedKeys(spec) };
}

function haveSameKeys(a: Candidate, b: Candidate): boolean {
  return areSameKeys(a.old, b.old) ||
    (a.spec.keys === b.spec.keys && a.spec.profile === b.spec.profile);
}

/** @returns those whose keys are replaced */
function acceptedOf(s: Setup, all: readonly Candidate[]): Candidate[] {
  const accepted = all.filter(({ failure }) => failure === null);
  const failed = all.filter(({ failure }) => failure !== null);
  if (accepted.length === 0) {
    refuse(`the keys were not changed: ${failed.map(({ failure }) => failure).join('; ')}`);
  }

  for (const each of failed) {
    const peers = accepted.filter((other) => haveSameKeys(each, other));
    if (peers.length > 0) {
      refuse(`the keys were not changed, because ${namesIn([...peers, each])} share them, and the `
        + `new ones must work on each: ${each.failure ?? ''}`);
    }
    s.warn(`target ${each.spec.name} keeps its own keys, so do not revoke those. The new ones do `
      + `not work there: ${each.failure ?? ''}`);
  }
  return accepted;
}

async function checkReplaceable(s: Setup, spec: S3Spec, all: readonly Candidate[]): Promise<void> {
  const path = spec.keys;
  const text = fs.existsSync(path) ? await readSecretFile(path) : '';
  const sections = profilesIn(text)
    .filter((name) => typeof parseKeys(Buffer.from(text), name) !== 'string');

  const isShared =
    all.some((other) => other.spec.keys === path && other.spec.profile !== spec.profile);
  if (!isShared && (sections.length <= 1 || dirname(path) === s.configDir)) return;
  refuse(`${path} also has other profiles than that of target ${spec.name}, so it is not replaced: `
    + 'edit that file, or give the target its own keys file in the policy');
}

/** A drill, for example, names the keys file of the original volume. */
async function checkOtherVolumes(s: Setup, paths: readonly string[]): Promise<void> {
  const others = await keepingAlive(() => otherConfiguration(s));

  for (const path of paths.filter((each) => others.includes(each))) {
    const text = `another volume of this host uses ${path}`;
    if (dirname(path) !== s.configDir) {
      refuse(`${text}, so it is not replaced: run this command for the volume that the file `
        + 'belongs to, or edit the file');
    }
    s.warn(`${text} too, and the new keys are not tested on its targets`);
  }
}

/** Keys for an append-only bucket may lack permissions, but none that the old keys have. */
async function testPermissions(s: Setup, { spec, next }: Candidate): Promise<void> {
  const refused = await testWriting(effectsWithKeys(s, spec, next), spec)
    .catch((e: unknown) => refuse(`the keys were not changed: ${keyFailureText(s, e)}`));
  if (refused.length === 0) return;

  const refusedBefore = await testWriting(targetEffects(s), spec).catch(() => refused);
  const lost = refused.filter((operation) => !refusedBefore.includes(operation));
  if (lost.length > 0) {
    refuse(`the keys were not changed: unlike the old ones, the new keys may not ${
      lost.join(' or ')} on target ${spec.name}; grant that permission`);
  }
  s.warn(`the new keys may not ${refused.join(' or ')} on target ${spec.name}`);
}

function revocationNote(s: Setup, v: VolumePlan, names: string): string {
  const done = `This host uses the new keys for ${names}.`;
  const kit = 'the recovery kit that you keep has the new ones';
  if (v.cluster === undefined) return `${done} Revoke the old keys once ${kit}.`;

  const profile = s.args.values('profile').map((name) => ` --profile ${shellWord(name)}`).join('');
  return printable(`${done} Copy ${givenKeysPath(s)} to each other host that does not, and run `
    + `there: scoutfs setup --s3-keys FILE${profile} ${shellWord(s.dir)}`)
    + `\nRevoke the old keys once that has succeeded on every host, and ${kit}.`;
}

export async function planKeyRotation(s: Setup, v: VolumePlan, stored: Stored, policy: Policy):
Promise<Step[]> {
  const specs = policy.targets.filter((spec) => spec.kind === 's3');
  if (specs.length === 0) refuse(`${s.dir} has no S3 target: to add one, also give --target URL`);

  const all = await keepingAlive(() => Promise.all(specs.map((t) => tryKeys(s, t, stored.id))));
  const accepted = acceptedOf(s, all);
  const due = accepted.filter(({ old, next }) => !areSameKeys(old, next));
  for (const { spec } of due) await checkReplaceable(s, spec, all);
  await checkOtherVolumes(s, due.map(({ spec }) => spec.keys));

  const paths = [...new Set(accepted.map(({ spec }) => spec.keys))];
  s.notes.push(revocationNote(s, v, namesIn(accepted)));
  return [
    // A drill never writes to a target.
    { name: 'test_keys', isDone: due.length === 0 || stored.isDrill,
      text: `Test writing to ${namesIn(accepted)} with the keys of ${givenKeysPath(s)}`,
      run: async () => {
        for (const each of due) await keepingAlive(() => testPermissions(s, each));
      } },
    { name: 'replace_keys', isDone: due.length === 0,
      text: `Replace the keys in ${paths.join(', ')}`,
      run: async () => {
        for (const { spec, next } of due) {
          replaceFile(futurePath(spec.keys), keysText(next, spec.profile), { withParents: true });
        }
        // The old keys can be revoked only when no process has them cached.
        await s.io.env.clock.sleep(KEYS_CACHE_MS);
      } },
  ];
}
