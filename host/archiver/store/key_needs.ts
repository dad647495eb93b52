/**
 * Which keys the objects on the encrypted targets need, and whether a node has them.
 *
 * Containers have their recipients in the ledgers. Catalogue parts have them only in their headers,
 * and keys change rarely, so a bisection reads few of those. It misses a key that was used between
 * two periods of another one, so all headers, also those of the dumps, are read before an old
 * identity is shown as unneeded, and before a policy drops a key.
 *
 *   state: arc.keys   {policy,at,counts}   the audit's count of the containers from before `at`
 */
import { asScoutfsError, assert, errnoError } from '../../observe/errors.js';
import { forEachLimit } from '../../util/async.js';
import { PartStore } from '../catalogue/part_store.js';
import { ContainerCodec } from '../codec/container_codec.js';
import type { Keyring } from '../codec/keyring.js';
import { SealedCatalogue } from '../codec/sealed_catalogue.js';
import type { TargetSpec } from '../policy/policy.js';
import type { PooledTarget } from '../pool/target_pool.js';
import { STATE } from '../state/keys.js';
import type { Encoding, Ledger } from '../state/ledger.js';
import { containerTimeMs, isReadable, ledgerDirs, ledgersIn } from '../state/ledger.js';
import { collect, failureOf, unlessMissing } from '../targets/target.js';
import type { Context, Effects } from './context.js';
import { dumpsOn } from './dumps.js';
import { walkLedgers } from './ledger_walk.js';

const HEADER_READS_MAX = 16;

/** Objects with the same recipients. The identity of any one of them decrypts these objects. */
export interface KeyNeed {
  recipients: string[];
  containers: number;
  /** Whether parts of the catalogue are among them. */
  catalogue: boolean;
  /** The metadata dumps among them. They are counted only if a key could otherwise be dropped. */
  dumps?: number;
}

export interface TargetKeys {
  needs: KeyNeed[];
  /** What this node cannot write or decrypt. */
  problems: string[];
}

/** The containers on a target with the same recipients, and the encoding of one. */
export interface KeyCount {
  target: string;
  containers: number;
  encoding: Encoding;
}

export function countKeys(counts: KeyCount[], { copies }: Ledger): void {
  for (const { target, encoding } of copies.filter(isReadable)) {
    if (encoding?.age === undefined) continue;
    const recipients = encoding.age.recipients.join();
    const known = counts.find((count) =>
      count.target === target && count.encoding.age?.recipients.join() === recipients);
    if (known !== undefined) known.containers++;
    else counts.push({ target, containers: 1, encoding: { ...encoding, frames: '' } });
  }
}

/** Only a large archive keeps them. @param counts of the containers from before `at` */
export async function saveKeyCounts(ctx: Context, at: number, counts: KeyCount[]): Promise<void> {
  const total = counts.reduce((sum, { containers }) => sum + containers, 0);
  if (total < ctx.tuning.manyContainers) await ctx.state.remove(STATE.keys);
  else await ctx.state.set(STATE.keys, { policy: ctx.policyId, at, counts });
}

async function keyCounts(ctx: Context, mayBeOld: boolean): Promise<KeyCount[]> {
  const saved = mayBeOld ? await ctx.state.get(STATE.keys) : null;
  const { at, counts } = saved?.policy === ctx.policyId ? saved : { at: 0, counts: [] };
  for (const dirNr of await ledgerDirs(ctx.volume)) {
    const all = await ledgersIn(ctx.volume, dirNr);
    const newer = all.filter(({ id }) => containerTimeMs(id) >= at);
    for await (const { ledger } of walkLedgers(ctx, newer)) if (ledger) countKeys(counts, ledger);
  }
  return counts;
}

/** Encrypts for every recipient, and decrypts that with the identity. @throws EINVAL */
export async function proveKeys(
  { codec, clock, random }: Pick<Effects, 'codec' | 'clock' | 'random'>, spec: TargetSpec):
Promise<void> {
  if (spec.encrypt === undefined) return;
  assert(codec !== undefined, 'a target of format 2 has the effects of its codec');
  await collect(new ContainerCodec(spec, { io: codec, random }, clock).encode([random.bytes(64)]))
    .catch((e: unknown) => {
      throw errnoError('EINVAL',
        `${failureOf(e) === null ? `target ${spec.name}: ` : ''}${asScoutfsError(e).message}`);
    });
}

function needOf({ needs }: TargetKeys, unsorted: readonly string[]): KeyNeed {
  const recipients = unsorted.toSorted();
  const known = needs.find((need) => need.recipients.join() === recipients.join());
  if (known !== undefined) return known;
  needs.push({ recipients, containers: 0, catalogue: false });
  return needs.at(-1) as KeyNeed;
}

/** @returns the writer and recipients of the part; null if it is missing or corrupt */
async function addPart(keys: TargetKeys, sealed: SealedCatalogue, part: string):
Promise<string | null> {
  const seal = await sealed.describe(part).catch(unlessMissing);
  if (seal === null) return null;

  needOf(keys, seal.recipients).catalogue = true;
  if (seal.problem !== null) keys.problems.push(seal.problem);
  return `${seal.writer} ${seal.recipients.join()}`;
}

/** Bisects between parts that differ in their recipients or writer. */
export async function addCatalogue(keys: TargetKeys, sealed: SealedCatalogue,
  parts: readonly string[]): Promise<void> {
  const read = (i: number): Promise<string | null> => addPart(keys, sealed, parts[i] as string);
  const bisect = async (low: number, high: number, first: string | null, last: string | null):
  Promise<void> => {
    if (high - low < 2 || (first !== null && first === last)) return;
    const middle = (low + high) >>> 1;
    const found = await read(middle);
    await bisect(low, middle, first, found);
    await bisect(middle, high, found, last);
  };
  const end = parts.length - 1;
  if (end >= 0) await bisect(0, end, await read(0), await read(end));
}

/** Whether this node has an identity that `encrypt` omits, and the others meet all `needs`. */
async function hasUnneededIdentity({ needs }: TargetKeys, keyring: Keyring): Promise<boolean> {
  const identities = await keyring.identities().catch(() => []);
  const current = identities.map(({ recipient }) => recipient)
    .filter((recipient) => keyring.spec.recipients.includes(recipient));

  return current.length < identities.length &&
    needs.every(({ recipients }) => recipients.some((key) => current.includes(key)));
}

async function addDumps(ctx: Context, keys: TargetKeys, target: PooledTarget, keyring: Keyring):
Promise<void> {
  // As with a part, the seal covers the key without its suffix.
  const { io } = target;
  const sealed = new SealedCatalogue({ ...io, get: (key, range) => io.get(`${key}.age`, range) },
    keyring, ctx.archive.id, ctx.random);

  await forEachLimit(await dumpsOn(target), HEADER_READS_MAX, async ({ key }) => {
    const seal = await sealed.describe(key.replace(/\.age$/, '')).catch(unlessMissing);
    if (seal === null) return;

    const need = needOf(keys, seal.recipients);
    need.dumps = (need.dumps ?? 0) + 1;
    if (seal.problem !== null) keys.problems.push(`${seal.problem} (for the dump ${key})`);
  });
}

/** @returns how to keep what a change of keys drops; null if it drops nothing */
async function remedyForDropped(last: Keyring, next: Keyring): Promise<string | null> {
  const untrusted = [...last.spec.recipients, ...last.spec.trusted].filter((k) => !next.trusts(k));
  if (untrusted.length > 0) return `keep ${[...new Set(untrusted)].join(' and ')} in trust`;

  const recipientsOf = async (keyring: Keyring): Promise<string[]> =>
    (await keyring.identities().catch(() => [])).map(({ recipient }) => recipient);
  const [had, has] = [await recipientsOf(last), await recipientsOf(next)];
  const keepsIdentities = last.spec.recipients.some((key) => has.includes(key)) &&
    had.every((key) => has.includes(key) || !last.trusts(key));
  return keepsIdentities ? null : `keep the old identity in ${next.spec.identity}`;
}

async function addTarget(ctx: Context, keys: TargetKeys, target: PooledTarget,
  isForStatus: boolean): Promise<void> {
  const { name, io, sealed } = target;
  const keyring = target.codec?.keys;
  assert(sealed !== null && keyring != null, 'an encrypted target has a keyring');

  const last = isForStatus ? null : ctx.targets.find(name)?.codec?.keys;
  const remedy = last == null ? null : await remedyForDropped(last, keyring);
  const needsEvidence = async (): Promise<boolean> =>
    remedy !== null || (isForStatus && await hasUnneededIdentity(keys, keyring));

  try {
    const { parts, listErrors: [listError] } = await PartStore.list([io], ctx.archive.id);
    if (listError !== undefined) throw listError;

    const objects = parts.flatMap((part) => part.replicas[0]?.key ?? []);
    await addCatalogue(keys, sealed, objects);
    if (!await needsEvidence()) return;

    await forEachLimit(objects, HEADER_READS_MAX, async (key) => {
      await addPart(keys, sealed, key);
    });
    await addDumps(ctx, keys, target, keyring);
  } catch (e) {
    if (failureOf(e) === null) throw e;
    // A lost target must not block a change of policy that drops none of its keys.
    if (!await needsEvidence()) return;

    keys.problems.push(`target ${name}: cannot read which keys its catalogue and dumps need, so `
      + `${remedy ?? 'keep the old identity'} (${asScoutfsError(e).message})`);
  }
}

/**
 * The catalogue of a target that is down is left out. That is a problem if `targets` drop a key of
 * the stored policy.
 * @param isForStatus reads only the ledgers that the last audit has not counted, and reports a
 *   catalogue that is left out if an old identity depends on it
 */
export async function keyNeeds(ctx: Context, targets: readonly PooledTarget[], isForStatus = false):
Promise<Map<string, TargetKeys>> {
  const all = new Map(targets.filter((target) => target.sealed !== null)
    .map(({ name }): [string, TargetKeys] => [name, { needs: [], problems: [] }]));
  const checks: [TargetKeys, Promise<string | null>][] = [];
  const check = (keys: TargetKeys, attempt: Promise<unknown> | undefined): void => {
    checks.push([keys, Promise.resolve(attempt)
      .then(() => null, (e: unknown) => asScoutfsError(e).message)]);
  };
  const counts = all.size === 0 ? [] : await keyCounts(ctx, isForStatus);
  for (const { target, containers, encoding } of counts) {
    const keys = all.get(target);
    if (keys === undefined) continue;
    needOf(keys, encoding.age?.recipients ?? []).containers += containers;
    check(keys, targets.find(({ name }) => name === target)?.codec?.checkKeyFor(encoding));
  }
  for (const target of targets) {
    const keys = all.get(target.name);
    if (keys === undefined) continue;
    check(keys, target.codec?.keys?.writer());
    await addTarget(ctx, keys, target, isForStatus);
  }
  for (const [keys, result] of checks) {
    keys.problems = [...new Set([...keys.problems, await result ?? []].flat())];
  }
  return all;
}
