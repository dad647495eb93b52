/**
 * Creates an archive, changes its policy, and removes a target from it.
 *
 * Invariants
 *   - only a target that is new to the archive gets a marker. A known one without its marker is
 *     unmounted or wiped, and a new marker would make its copies look lost.
 *   - all targets are checked before anything is written
 *   - a policy is stored only if its identities decrypt new and stored objects
 *   - a target cannot leave the archive while it has the last copy of a released file, or of an
 *     online one that does not match that copy now
 */
import { decodeSavedText } from '../../env/os/saved_text.js';
import { encodeJson, nowMs, textOf } from '../../observe/archive/stored.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { hasIdentity } from '../policy/age_keys.js';
import { parsePolicy } from '../policy/parser.js';
import type { Policy, TargetSpec } from '../policy/policy.js';
import { TargetPool } from '../pool/target_pool.js';
import type { Copy } from '../state/ledger.js';
import {
  isGood, ledgerIds, ledgerPath, moreName, objectName, readLedger, readLedgerOf, wantName,
} from '../state/ledger.js';
import { liveTotals, membersOf } from '../state/members.js';
import { readConflict, readRecords, recordFor, recordName, referenceName }
  from '../state/record.js';
import { NOT_INITIALIZED, State } from '../state/state.js';
import type { Context, Effects } from '../store/context.js';
import { describeFile, holds } from '../store/inspect.js';
import { keyNeeds, proveKeys } from '../store/key_needs.js';
import { probeCopy } from '../store/objects.js';
import { checkMarker, formOf, readMarker, writeMarker } from '../targets/marker.js';
import { readmeOf } from '../targets/readme.js';
import type { Target } from '../targets/target.js';
import { failureOf } from '../targets/target.js';
import { FileCommands } from './file_commands.js';

/** Online files that are collected before they are compared; bounds memory. */
const UNVERIFIED_MAX = 100_000;
const STORED_TEXT_BYTES_MAX = 65_000;

export interface PolicyFile {
  policy: Policy;
  text: string;
}

/** @throws with line and column */
export function readPolicy(bytes: Buffer, fileName: string): PolicyFile {
  const text = decodeSavedText(bytes);
  // Before the parser, which quotes what it refuses. Comments are stored in the volume too.
  const line = text.split('\n').findIndex(hasIdentity) + 1;
  if (line > 0) {
    throw errnoError('EINVAL', `${fileName}:${line}: this is a private key, which must not be in `
      + 'a policy: put it in the identity file, and its public key (age1...) in encrypt');
  }
  const policy = parsePolicy(bytes, fileName);
  if (encodeJson({ text }).length > STORED_TEXT_BYTES_MAX) {
    throw errnoError('E2BIG', `${fileName}: the policy is stored in an xattr and must be smaller `
      + 'than 60 KB: shorten its comments or merge rules');
  }
  return { policy, text };
}

async function withTarget<T>(effects: Effects, spec: TargetSpec,
  fn: (target: Target) => Promise<T>): Promise<T> {
  const target = effects.openTarget(spec);
  try {
    return await fn(target);
  } finally {
    target.close();
  }
}

/** @throws when a target is unreachable or belongs to another archive */
async function checkUnclaimed(effects: Effects, specs: readonly TargetSpec[], id: string | null):
Promise<void> {
  for (const spec of specs) {
    const owner = await withTarget(effects, spec, readMarker);
    if (owner === null || owner === id) continue;
    throw errnoError('EEXIST', `target ${spec.name} holds another archive (${owner}): give this `
      + "one its own directory or prefix, or recover that one with 'scoutfs archive rebuild' "
      + "(with 'scoutfs archive adopt POLICY' if it is this volume's)");
  }
}

async function claim(effects: Effects, specs: readonly TargetSpec[], id: string): Promise<void> {
  for (const spec of specs) {
    await withTarget(effects, spec, async (target) => {
      const warning = await writeMarker(target, id, readmeOf(formOf(spec)), formOf(spec));
      if (warning !== null) effects.log.warn(warning);
      // The catalogue needs listings, which a bucket's policy may forbid.
      const listing = target.list('n/')[Symbol.asyncIterator]();
      await listing.next();
      await listing.return?.();
    });
  }
}

/** @returns the id that an interrupted `init` chose @throws EEXIST when there is an archive */
export async function checkUninitialized(effects: Effects): Promise<string | null> {
  try {
    await using state = await State.open(effects.volume);
    if (await state.get('id') !== null) {
      throw errnoError('EEXIST', 'this volume has an archive already: change its policy with '
        + "'scoutfs archive policy FILE'");
    }
    const pending = await state.get('init');
    return pending === null ? null : textOf(pending['id'], 'arc.init');
  } catch (e) {
    if (asScoutfsError(e).code === NOT_INITIALIZED) return null;
    throw e;
  }
}

/** Can be run again after a failure. @returns the archive's id */
export async function initArchive(effects: Effects, { policy, text }: PolicyFile): Promise<string> {
  for (const spec of policy.targets) await proveKeys(effects, spec);
  await checkUnclaimed(effects, policy.targets, await checkUninitialized(effects));
  await using state = await State.create(effects.volume);
  await state.set('init', { id: Buffer.from(effects.random.bytes(16)).toString('hex') }, 'create');
  const id = textOf((await state.get('init'))?.['id'], 'arc.init');
  await effects.volume.sync();
  await claim(effects, policy.targets, id);
  await state.initialize({ id, created: nowMs(effects.clock) }, text);
  await state.remove('init');
  return id;
}

/** The online files that differ from their copy, or are unreadable. */
async function corruptAmong(ctx: Context, inos: ReadonlySet<bigint>): Promise<bigint[]> {
  const corrupt: bigint[] = [];
  if (inos.size === 0) return corrupt;
  await FileCommands.run(ctx, async (commands) => {
    for (const ino of inos) {
      const { outcome } = await commands.verifyOnline(ino);
      await using file = outcome === 'conflict' ? await ctx.volume.open(ino) : null;
      // The kept copy of an earlier conflict is a member of its own.
      const record = file && recordFor(await readRecords(file), await file.stat());
      const isKept = record && (await readConflict(file))?.kept.includes(recordName(record));
      if (outcome === 'failed' || isKept === true) corrupt.push(ino);
    }
  });
  return corrupt;
}

/** @throws EBUSY unless the remaining targets show now a good copy of every released file */
async function checkNoLastCopy(ctx: Context, leaving: readonly string[],
  remaining: readonly string[]): Promise<void> {
  await ctx.state.settle(ctx.clock);
  const outcomes = await ctx.mender.restoreLedgers((await liveTotals(ctx.volume)).keys());
  for (const [id, outcome] of outcomes) {
    const { files } = outcome === 'unknown' ? await membersOf(ctx.volume, id) : { files: [] };
    const member = files.find((each) => each.isOnlyArchived);
    if (member === undefined) continue;
    throw errnoError('EBUSY', `container ${id} has lost its ledger, so target `
      + `${leaving.join(', ')} may have the last copy of ${await describeFile(ctx.volume,
        member.ino)}: try again when all targets are reachable, or delete that file`);
  }
  const [files, unverified] = [new Set<bigint>(), new Set<bigint>()];
  let hasKept = false as boolean;
  const compareOnline = async (): Promise<void> => {
    for (const ino of await corruptAmong(ctx, unverified)) {
      files.add(ino);
      hasKept = true;
    }
    unverified.clear();
  };
  for await (const id of ledgerIds(ctx.volume)) {
    const copies = (await readLedger(ctx.volume, id))?.copies ?? [];
    if (!copies.some((c) => leaving.includes(c.target))) continue;
    const others: Copy[] = [];
    for (const copy of copies.filter((c) => remaining.includes(c.target) && isGood(c))) {
      if (await probeCopy(ctx, id, copy) === 'good') others.push(copy);
    }
    if (others.some((c) => c.gaps.length === 0)) continue;
    const members = await membersOf(ctx.volume, id);
    const exposed = members.files.filter(({ segment }) => !others.some((c) => holds(c, segment)));
    for (const member of exposed.filter(({ isOnlyArchived }) => isOnlyArchived)) {
      files.add(member.ino);
      hasKept ||= !member.isCurrent;
    }
    const online = exposed.filter((m) => m.isCurrent && !m.isOnlyArchived).map((m) => m.ino);
    for (const copy of copies.filter((c) => leaving.includes(c.target) && isGood(c))) {
      if (online.length > 0 && await probeCopy(ctx, id, copy) === 'good') {
        for (const ino of online) unverified.add(ino);
      }
    }
    if (unverified.size >= UNVERIFIED_MAX) await compareOnline();
    if (!members.isUncertain) continue;
    // A file that has lost its record can need any part of the container.
    const recorded = new Set(members.files.filter((m) => m.isCurrent).map((m) => m.ino));
    for await (const ino of ctx.volume.search(referenceName(id))) {
      if (!recorded.has(ino)) files.add(ino);
    }
  }
  await compareOnline();
  const [first] = files;
  if (first === undefined) return;
  throw errnoError('EBUSY', `target ${leaving.join(', ')} has the last copy of ${files.size} `
    + `released ${hasKept ? 'or corrupt ' : ''}files, such as ${
      await describeFile(ctx.volume, first)}: add another target to their rule and let the agent `
    + 'copy them, or stage or delete them'
    + (hasKept ? "; for the kept copy of a conflict, run 'scoutfs archive resolve'" : '')
    + ctx.targets.reports().map((problem) => `; ${problem.message}`).join(''));
}

/**
 * Without copies on the remaining targets no file is released, so nothing depends on the catalogue.
 * @throws EBUSY if a working target leaves with a newer catalogue than all that stay with copies
 */
async function checkNoLastCatalogue(ctx: Context, leaving: readonly string[],
  remaining: readonly string[]): Promise<void> {
  const used = [...await targetsWithCopies(ctx, remaining)];
  if (used.length === 0 || !(await ctx.catalogue.ownership()).owned) return;
  const { targets } = await ctx.catalogue.survey();
  const seqOf = (name: string): bigint => targets.get(name)?.seq ?? 0n;
  // The parts of a target that is down cannot be copied. A new base starts once it has left.
  const isListed = (name: string): boolean => targets.get(name)?.base !== 0;
  const ahead = leaving.filter((name) =>
    isListed(name) && used.every((other) => seqOf(other) < seqOf(name)));
  if (ahead.length === 0) return;
  throw errnoError('EBUSY', `target ${ahead.join(', ')} has catalogue parts that `
    + `${used.join(', ')} lacks: let the agent copy them, or run 'scoutfs archive run --once'`);
}

/** The names among `names` that some ledger has a copy on. */
async function targetsWithCopies(ctx: Context, names: readonly string[]): Promise<Set<string>> {
  const found = new Set<string>();
  if (names.length === 0) return found;
  for await (const id of ledgerIds(ctx.volume)) {
    for (const { target } of (await readLedger(ctx.volume, id))?.copies ?? []) {
      if (names.includes(target)) found.add(target);
    }
  }
  return found;
}

/** The targets of `next` that the archive has never used, or has forgotten. */
export async function newTargets(ctx: Context, next: Policy): Promise<TargetSpec[]> {
  const added = next.targets.filter((spec) => ctx.targets.find(spec.name) === undefined);
  const former = await targetsWithCopies(ctx, added.map((spec) => spec.name));
  return added.filter((spec) => !former.has(spec.name));
}

/** @throws EINVAL if keys change so that this node cannot write, or cannot read stored objects */
async function checkNewKeys(ctx: Context, next: Policy): Promise<void> {
  const { effects, clock, log, random } = ctx;
  const changed = next.targets.filter(({ name, encrypt }) => encrypt !== undefined &&
    JSON.stringify(encrypt) !== JSON.stringify(ctx.targets.find(name)?.spec.encrypt));
  for (const spec of changed) await proveKeys(effects, spec);
  const pool = new TargetPool(changed, (spec) => effects.openTarget(spec), ctx.archive.id, clock,
    log, { ...effects.codec && { codec: { io: effects.codec, random } } });
  try {
    const all = await keyNeeds(ctx, pool.all);
    const [problem] = [...all.values()].flatMap((keys) => keys.problems);
    if (problem !== undefined) throw errnoError('EINVAL', problem);
  } finally {
    pool.close();
  }
}

/**
 * Checks a new policy against the archive and the targets, and stores nothing. It marks the bad
 * copies and conflicts that it finds.
 * @returns warnings
 */
export async function checkPolicyChange(ctx: Context, next: Policy, added: readonly TargetSpec[]):
Promise<string[]> {
  const warnings: string[] = [];
  for (const spec of next.targets.filter((s) => !added.includes(s))) {
    // The marker alone must not decide: a hostile bucket could ask for plain data.
    const form = formOf(ctx.targets.find(spec.name)?.spec ?? spec);
    if (form !== formOf(spec)) {
      throw errnoError('EINVAL', `target ${spec.name} was created ${form}, which cannot change; `
        + 'add a target with another name and location, and let the agent fill it');
    }
    await withTarget(ctx.effects, spec, (t) => checkMarker(t, ctx.archive.id, formOf(spec)))
      .catch((e: unknown) => {
        const { message } = asScoutfsError(e);
        // An outage must not prevent the change of policy that works around it.
        if (failureOf(e) === null ||
          JSON.stringify(spec) !== JSON.stringify(ctx.targets.find(spec.name)?.spec)) {
          throw errnoError('EINVAL', `${message}; a new, empty location needs a new target name`);
        }
        warnings.push(message);
      });
  }
  await checkNewKeys(ctx, next);
  const remaining = next.targets.map((spec) => spec.name);
  const leaving = ctx.policy.targets.map((spec) => spec.name).filter((n) => !remaining.includes(n));
  if (leaving.length > 0) {
    await checkNoLastCopy(ctx, leaving, remaining);
    await checkNoLastCatalogue(ctx, leaving, remaining);
  }
  return warnings;
}

/** Claims the `added` targets and stores a policy that has passed `checkPolicyChange`. */
export async function storePolicy(ctx: Context, text: string, added: readonly TargetSpec[]):
Promise<void> {
  await checkUnclaimed(ctx.effects, added, ctx.archive.id);
  await claim(ctx.effects, added, ctx.archive.id);
  await ctx.state.setPolicy(text);
}

/**
 * Removes a target from all ledgers. Its objects are not touched.
 * @returns the number of copies that were forgotten
 */
export async function forgetTarget(ctx: Context, name: string): Promise<number> {
  const remaining = ctx.policy.targets.map((spec) => spec.name).filter((n) => n !== name);
  await checkNoLastCopy(ctx, [name], remaining);
  if (ctx.policy.rules.some((rule) => rule.copies.includes(name))) {
    throw errnoError('EBUSY', `a rule still requires copies on ${name}: change it with `
      + "'scoutfs archive policy FILE' first");
  }
  let forgotten = 0;
  for await (const id of ledgerIds(ctx.volume)) {
    await using file = await ctx.volume.openPath(ledgerPath(id));
    if (file === null) continue;
    const ledger = await readLedgerOf(file, id);
    if (ledger.wants.includes(name)) await file.removeXattr(wantName(name));
    if (ledger.more.includes(name)) await file.removeXattr(moreName(name));
    const objects = [...ledger.copies, ...ledger.uploads, ...ledger.old];
    for (const o of objects.filter(({ target }) => target === name)) {
      if (await file.removeXattr(objectName('copy', o))) forgotten++;
      for (const fact of ['put', 'bad', 'old'] as const) {
        await file.removeXattr(objectName(fact, o));
      }
    }
  }
  await ctx.volume.sync();
  if (forgotten === 0 && ctx.targets.find(name) === undefined) {
    throw errnoError('ENOENT', `the archive has no target ${JSON.stringify(name)}; it has `
      + remaining.join(', '));
  }
  return forgotten;
}
