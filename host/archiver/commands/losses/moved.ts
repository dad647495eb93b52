/**
 * Checks the new location of a target before a policy names it, while the old one still exists.
 * A copy that was made while the agents ran lacks their latest objects. Only names and sizes are
 * compared here; `store/moved_targets.ts` has the contents read later.
 *
 * Invariant: nothing is marked here, because the ledgers still describe the old location. The
 * audit that follows every change of the policy does that.
 */
import { asScoutfsError } from '../../../observe/errors.js';
import { counted } from '../../../util/text.js';
import { Inventory } from '../../catalogue/inventory.js';
import { PartStore } from '../../catalogue/part_store.js';
import { usableCopies } from '../../keeper/needed_versions.js';
import type { Loss } from '../../policy/permit.js';
import type { PooledTarget, TargetPool } from '../../pool/target_pool.js';
import type { Copy } from '../../state/ledger.js';
import { isRetained, readLedger, storedOf } from '../../state/ledger.js';
import { referencedContainers } from '../../state/members.js';
import { ignoreUnlessFatal } from '../../stop.js';
import type { Context } from '../../store/context.js';
import { walkLedgers } from '../../store/ledger_walk.js';
import { isLost } from '../../store/mender.js';
import { movedSpecs } from '../../store/moved_targets.js';
import { probeCopy } from '../../store/objects.js';
import { unlessMissing } from '../../targets/target.js';
import type { Evidence } from './evidence.js';
import { containersOn } from './evidence.js';
import { unlistedPart, unlistedTargets, unlistedText } from './parts.js';
import { lostLedgersOn } from './versions.js';

const COPY_THE_REST =
  'stop the agents and copy the rest of the old location, or accept the loss with --confirm';

interface Lack {
  target: string;
  key: string;
  /** Another target of the new policy shows the same data. */
  isElsewhere: boolean;
}

/** @param staying the other targets of the new policy */
async function* lackingContainers(ctx: Context, moved: TargetPool, staying: readonly string[]):
AsyncGenerator<Lack> {
  await using inventory = new Inventory(ctx.spill);
  for (const { io } of moved.all) await inventory.list(io);
  for await (const { id, ledger } of walkLedgers(ctx)) {
    const copies = ledger !== null && isRetained(ledger) ? usableCopies(ctx, ledger) : [];
    const isShown = async (copy: Copy): Promise<boolean> => {
      if (await inventory.has(copy) === true) return true;
      if (staying.includes(copy.target)) {
        return await probeCopy(ctx, id, copy, { mustLast: true }) === 'good';
      }
      // Both locations can be the same storage, to which an agent has just written.
      const stat = await moved.find(copy.target)?.io.stat(copy.key).catch(unlessMissing);
      return stat?.size === storedOf(copy).size;
    };
    for (const copy of copies.filter(({ target }) => inventory.targets.includes(target))) {
      if (await isShown(copy)) continue;
      let isElsewhere = false;
      for (const other of copies.filter((c) => c !== copy)) {
        isElsewhere ||= (other.gaps.length === 0 || other.sha256 === copy.sha256) &&
          await isShown(other);
      }
      yield { target: copy.target, key: copy.key, isElsewhere };
    }
  }
}

async function* lackingParts(ctx: Context, moved: TargetPool, staying: readonly string[]):
AsyncGenerator<Lack> {
  const { parts } = await ctx.catalogue.retainedParts();
  const store = await PartStore.list(moved.all.map(({ io }) => io), ctx.archive.id);
  for (const { id, replicas } of parts) {
    for (const { target: { name }, key, size } of replicas) {
      const found = store.find(id)?.replicas.filter((replica) => replica.size === size) ?? [];
      if (!moved.find(name) || found.some(({ target }) => target.name === name)) continue;
      yield { target: name, key, isElsewhere:
        found.length > 0 || replicas.some(({ target }) => staying.includes(target.name)) };
    }
  }
}

/** The containers that the old location of a target has, or may have without a readable ledger. */
async function* possibleContainers(ctx: Context, name: string, after: PartStore):
AsyncGenerator<bigint> {
  const listed = await containersOn(ctx.targets.find(name));
  if (listed !== null) {
    yield* listed;
    return;
  }

  yield* referencedContainers(ctx.volume);
  for await (const { id, ledger } of walkLedgers(ctx)) if (ledger === null) yield id;
  const retained = { store: after, parts: after.parts, needed: [], isComplete: false };
  for await (const ids of lostLedgersOn(ctx, retained, [name])) yield* ids;
}

/** `lackingContainers` sees only what the ledgers name. */
async function* unknownContainers(ctx: Context, target: PooledTarget, after: PartStore):
AsyncGenerator<Loss> {
  const present = await containersOn(target);
  for await (const id of possibleContainers(ctx, target.name, after)) {
    if (present?.has(id) === true) continue;
    const ledger = await readLedger(ctx.volume, id).catch(ignoreUnlessFatal) ?? null;
    if (!isLost(ledger)) continue;
    yield {
      kind: 'movedObject',
      what: `the new location of target ${target.name} does not show container ${id}, which has `
        + 'no readable ledger, so the old one may have its last copy',
      advice: COPY_THE_REST,
    };
  }
}

/** Without a listing of an old location, the volume's list of parts shows what must exist. */
async function* unknownParts(ctx: Context, moved: TargetPool, after: PartStore):
AsyncGenerator<Loss> {
  const before = await ctx.catalogue.list();
  const unlisted = unlistedTargets(before, moved.all.map(({ name }) => name));
  if (unlisted.length === 0) return;

  const missing = await unlistedPart(ctx, [before, after]);
  if (missing === undefined) return;
  yield {
    kind: 'movedObject',
    what: `the old location of ${unlistedText(unlisted, missing)}`,
    advice: COPY_THE_REST,
  };
}

/** Reports what a lost ledger or a failed listing hides from `lostInMove`. */
export async function* unknownInMove({ ctx, next }: Evidence): AsyncGenerator<Loss> {
  const specs = movedSpecs(ctx, next);
  if (specs.length === 0) return;

  using moved = ctx.openTargets(specs);
  try {
    const targets = ctx.targets.all.map((target) => (moved.find(target.name) ?? target).io);
    const after = await PartStore.list(targets, ctx.archive.id);
    yield* unknownParts(ctx, moved, after);
    for (const target of moved.all) yield* unknownContainers(ctx, target, after);
  } catch (e) {
    const { errno, message } = asScoutfsError(e);
    if (errno !== 'EAGAIN') throw e;
    yield {
      kind: 'movedObject',
      what: `cannot tell what a new location lacks: ${message}`,
      advice: 'try again, or accept a loss with --confirm',
    };
  }
}

export async function* lostInMove({ ctx, next }: Evidence): AsyncGenerator<Loss> {
  const specs = movedSpecs(ctx, next);
  if (specs.length === 0) return;

  const staying = next.targets.filter((spec) => !specs.includes(spec)).map(({ name }) => name);
  using moved = ctx.openTargets(specs);
  const counts = new Map<string, number>();
  for (const target of moved.all) await target.checkExpiry();
  for (const find of [lackingContainers, lackingParts]) {
    for await (const { target, key, isElsewhere } of find(ctx, moved, staying)) {
      counts.set(target, (counts.get(target) ?? 0) + 1);
      if (isElsewhere) continue;
      yield {
        kind: 'movedObject',
        what: `the new location of target ${target} lacks ${key}, which no other target has`,
        advice: COPY_THE_REST,
      };
    }
  }

  for (const [name, count] of counts) {
    yield {
      kind: 'movedReplica',
      what: `the new location of target ${name} lacks ${counted(count, 'object')}`,
      advice: "keep the old one until 'scoutfs archive run --once' succeeds",
    };
  }

  for (const { name } of specs) {
    yield {
      kind: 'movedReplica',
      what: `the copies at the new location of target ${name} have not been read yet`,
      advice: `keep the old storage until 'scoutfs archive verify ${name}' succeeds, or until the `
        + "agents have read them and 'scoutfs archive status' shows no problem",
    };
  }
}
