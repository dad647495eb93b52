/**
 * Online dumps in a simulated cluster: owners that hold commits, and the model that judges them.
 *
 * A hold may fail at any time. But if the leader confirms it at its end,
 *
 *   - the held commit passes `check`, which verifies every block against its reference
 *   - it has every transaction that had ended when the hold was requested
 *   - it has the transaction that each mount had open then, unless mounts were reported as late
 *   - as a dump it passes `check` too, with the same inodes and without mounts
 *
 * No hold is left when all owners have ended or died. Decision 39.
 */
import { unmountedSnapshot } from '../../host/admin/online.js';
import { checkVolume } from '../../host/tools/check.js';
import { readLogTrees } from '../../host/tools/check/logs.js';
import { walkContext } from '../../host/tools/check/walk.js';
import { quorumBlocks } from '../../host/tools/rewrite/rewrite.js';
import { dataStandIn } from '../../host/tools/dump/save.js';
import { snapshotDevice } from '../../host/tools/snapshot.js';
import type { Device } from '../../host/env/device.js';
import type { HeldCommit } from '../../host/mount/holds.js';
import { asScoutfsError } from '../../host/observe/errors.js';
import type { SimDevice } from '../lib/sim_device.js';
import type { SimMount } from '../lib/simmount.js';
import { SIM_CHECK } from '../lib/simmount.js';

const HOLDS_PER_MOUNT = 2;
const PAUSE_MAX_MS = 3000;
const HOLD_MAX_MS = 8000;
/** Making a dump of a held commit costs more than the other checks together. */
const DUMP_ONE_IN = 3;
const RECLAIM_MEMORY_BYTES = 12 * 2 ** 20;

export interface HoldChecks {
  holdsConfirmed: number;
  holdsLost: number;
}

export interface HolderDeps {
  below: (n: number) => number;
  checks: HoldChecks;
  meta: SimDevice;
  mounts(): SimMount[];
  note(text: string): void;
  violated(what: string): void;
  leaves(m: SimMount): boolean;
  /** The mount is used until the function is called. */
  use(m: SimMount): () => void;
}

export class Holders {
  constructor(private readonly d: HolderDeps) {}

  start(mount: SimMount): void {
    const done = this.d.use(mount);
    this.run(mount).catch((e: unknown) => {
      this.d.violated(`a hold of ${mount.process.name}: ${asScoutfsError(e).message}`);
    }).finally(done);
  }

  /** Call it when no owner runs. */
  async verifyNoneLeft(mount: SimMount): Promise<void> {
    for (const { rid } of (await mount.client.holds.list()).holds) {
      this.d.violated(`a hold of mount ${rid.toString(16)} has outlived its owner`);
    }
  }

  private async run(mount: SimMount): Promise<void> {
    const { d } = this;
    for (let left = d.below(HOLDS_PER_MOUNT + 1); left > 0 && !d.leaves(mount); left--) {
      await mount.process.env.clock.sleep(d.below(PAUSE_MAX_MS));
      try {
        await mount.kernel.gate.call(() => this.hold(mount));
      } catch (e) {
        const { code, message } = asScoutfsError(e);
        if (code !== 'NO_HOLD') throw e;
        d.checks.holdsLost += 1;
        d.note(`${mount.process.name} hold: ${message}`);
      }
    }
  }

  private async hold(mount: SimMount): Promise<void> {
    const { d } = this;
    const { holds } = mount.client;
    const id = holds.newId();
    const openSeqs = new Map(d.mounts().map((m) => [m.rid, m.client.trans.seq]));
    const held = await holds.begin(id).catch(async (e: unknown) => {
      await holds.end(id).catch(() => undefined);
      throw e;
    });
    d.note(`${mount.process.name} holds commit ${held.sb.hdr.seq}`);
    await mount.process.env.clock.sleep(d.below(HOLD_MAX_MS));
    const lastRead = d.meta.copy({});
    await holds.end(id);
    d.checks.holdsConfirmed += 1;
    const faults = await faultsOf(mount, lastRead, held, openSeqs, d.below(DUMP_ONE_IN) === 0);
    for (const fault of faults) d.violated(`held commit ${held.sb.hdr.seq}: ${fault}`);
  }
}

/** What is wrong with a held commit. @param openSeqs the mounts' transactions before the hold */
export async function faultsOf(mount: SimMount, meta: Device, { sb, lateMounts }: HeldCommit,
  openSeqs: ReadonlyMap<bigint, number> = new Map(), isDumped = true): Promise<string[]> {
  const data = dataStandIn(meta, sb);
  const held =
    await checkVolume(snapshotDevice(meta, sb, quorumBlocks(sb.hdr.fsid)), data, SIM_CHECK);
  if (held.findings.length > 0) return held.findings.map((f) => `${f.id}: ${f.message}`);
  const missing = [...openSeqs.values()].filter((seq) => seq > sb.seq)
    .map((seq) => `it is older than transaction ${seq}`);
  const open = readLogTrees(walkContext(meta, sb)).filter(({ lt }) =>
    lt.getTransSeq > lt.commitTransSeq && lt.getTransSeq <= (openSeqs.get(lt.rid) ?? 0));
  if (open.length > lateMounts) missing.push(`${open.length} mounts have not committed`);
  if (!isDumped) return missing;
  const { device, error } =
    await unmountedSnapshot(mount.process.env, { meta, sb }, RECLAIM_MEMORY_BYTES);
  const { findings, summary } = await checkVolume(device, data, SIM_CHECK);
  return [
    ...missing, ...error === null ? [] : [`its mounts cannot be removed: ${error.message}`],
    ...findings.map((f) => `as a dump: ${f.id}: ${f.message}`),
    ...summary.mountedClients === 0 && summary.inodes === held.summary.inodes ? []
      : [`its dump has ${summary.mountedClients} mounts and ${summary.inodes} inodes`],
  ];
}
