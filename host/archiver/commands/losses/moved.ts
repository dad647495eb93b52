/**
 * Checks the new location of a target before a policy names it, while the old one still exists.
 * A copy that was made while the agents ran lacks their latest objects.
 *
 * Invariant: nothing is marked here, because the ledgers still describe the old location. The
 * audit that follows every change of the policy does that.
 */
import { counted } from '../../../util/text.js';
import { Inventory } from '../../catalogue/inventory.js';
import { PartStore } from '../../catalogue/part_store.js';
import { usableCopies } from '../../keeper/needed_versions.js';
import type { Loss } from '../../policy/permit.js';
import { locationOf } from '../../policy/policy.js';
import type { TargetPool } from '../../pool/target_pool.js';
import type { Copy } from '../../state/ledger.js';
import { isRetained, storedOf } from '../../state/ledger.js';
import type { Context } from '../../store/context.js';
import { walkLedgers } from '../../store/ledger_walk.js';
import { probeCopy } from '../../store/objects.js';
import { unlessMissing } from '../../targets/target.js';
import type { Evidence } from './evidence.js';
import { unlistedPart, unlistedTargets, unlistedText } from './parts.js';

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
      if (staying.includes(copy.target)) return await probeCopy(ctx, id, copy) === 'good';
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

/** Without a listing of an old location, the volume's list of parts shows what must exist. */
async function* unknownParts(ctx: Context, moved: TargetPool): AsyncGenerator<Loss> {
  const before = await ctx.catalogue.list();
  const unlisted = unlistedTargets(before, moved.all.map(({ name }) => name));
  if (unlisted.length === 0) return;

  const after = await PartStore.list(moved.all.map(({ io }) => io), ctx.archive.id);
  const missing = await unlistedPart(ctx, [before, after]);
  if (missing === undefined) return;
  yield {
    kind: 'movedObject',
    what: `the old location of ${unlistedText(unlisted, missing)}`,
    advice: COPY_THE_REST,
  };
}

export async function* lostInMove({ ctx, next }: Evidence): AsyncGenerator<Loss> {
  const specs = next.targets.filter((spec) =>
    locationOf(spec) !== locationOf(ctx.targets.find(spec.name)?.spec ?? spec));
  if (specs.length === 0) return;

  const staying = next.targets.filter((spec) => !specs.includes(spec)).map(({ name }) => name);
  const moved = ctx.openTargets(specs);
  const counts = new Map<string, number>();
  try {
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
    yield* unknownParts(ctx, moved);
  } finally {
    moved.close();
  }

  for (const [name, count] of counts) {
    yield {
      kind: 'movedReplica',
      what: `the new location of target ${name} lacks ${counted(count, 'object')}`,
      advice: "keep the old one until 'scoutfs archive run --once' succeeds",
    };
  }
}
