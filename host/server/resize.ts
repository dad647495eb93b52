/**
 * RESIZE_DEVICES and GROW_VOLUME: add new space on the devices to the volume's free space.
 *
 * Every mount has to reach the new blocks, so each is asked for the sizes of its devices first.
 *
 * Invariants
 *   - the mounts are listed under the hold that raises the totals, so none is recorded in between
 *   - the commit is never held while a response is awaited, and silence disconnects no mount
 *   - totals never shrink. The new ranges are inserted and the totals raised in one commit; equal
 *     totals change nothing, so a resent request succeeds
 *
 * Source: server.md 4.7, alloc.md 10.
 */
import type { NetResizeDevices } from '../core/format.js';
import { deviceBlocks } from '../disk/block.js';
import type { DeviceSizes, GrowthReport, UnconfirmedMount } from '../net/growth_messages.js';
import { DeviceSizesCodec, NO_SIZES, growthReport } from '../net/growth_messages.js';
import { NET_CMD_GET_DEVICE_SIZES, decode } from '../net/messages.js';
import { errnoError } from '../observe/errors.js';
import type { ServerContext } from './context.js';
import { growthRefusal, growthWarning } from './growth_text.js';
import type { MountedClient } from './mounted_clients.js';

/** Long enough for a mount to reconnect or to restart in place. */
export const GROWTH_WAIT_MS = 10_000;
const POLL_MS = 50;

export function hasRoomFor(sizes: DeviceSizes, totals: NetResizeDevices): boolean {
  return sizes.metaBlocks >= totals.newTotalMetaBlocks &&
    sizes.dataBlocks >= totals.newTotalDataBlocks;
}

/** The responses to one request for growth. Each stands, because devices do not shrink. */
class SizeSurvey {
  private readonly responses = new Map<bigint, DeviceSizes>();
  private readonly asked = new Set<bigint>();

  constructor(private readonly s: ServerContext, private readonly totals: NetResizeDevices) {}

  /** @returns an empty list if the mount has confirmed the sizes */
  unconfirmed({ rid, addr: { addr } }: MountedClient): UnconfirmedMount[] {
    const sizes = this.responses.get(rid);
    if (sizes !== undefined) {
      return hasRoomFor(sizes, this.totals) ? [] : [{ rid, addr, state: 'tooSmall', sizes }];
    }

    const state = this.s.knowsGrowth(rid) === false ? 'unsupported' : 'silent';
    return [{ rid, addr, state, sizes: NO_SIZES }];
  }

  ask(rid: bigint): void {
    if (this.asked.has(rid) || this.s.knowsGrowth(rid) !== true) return;

    this.asked.add(rid);
    this.s.send(rid, NET_CMD_GET_DEVICE_SIZES, new Uint8Array(0), (errno, payload) => {
      if (errno === null) this.responses.set(rid, decode(DeviceSizesCodec, payload));
      else this.asked.delete(rid);
    });
  }
}

/** GROW_VOLUME. @throws EINVAL for totals below the present ones or above the server's devices */
export async function growVolume(s: ServerContext, totals: NetResizeDevices):
Promise<GrowthReport> {
  const survey = new SizeSurvey(s, totals);
  const endMs = s.clock.monotonicMs() + GROWTH_WAIT_MS;
  for (;;) {
    const report = await tryGrowth(s, totals, survey, s.clock.monotonicMs() >= endMs);
    if (report !== null) return report;

    await s.clock.sleep(POLL_MS);
  }
}

/** RESIZE_DEVICES, whose response has no room for a report. @throws EINVAL, EAGAIN */
export async function resizeDevices(s: ServerContext, totals: NetResizeDevices): Promise<void> {
  const report = await growVolume(s, totals);
  if (report.isRefused) throw growthRefusal(totals, report);

  const warning = growthWarning(report);
  if (warning !== null) s.log.warn(`server: RESIZE_DEVICES: ${warning}`);
}

/** @returns null if responses are outstanding, and there is time left */
function tryGrowth(s: ServerContext, totals: NetResizeDevices, survey: SizeSurvey,
  isLastTry: boolean): Promise<GrowthReport | null> {
  const { commits } = s;
  return commits.transact(async (tx) => {
    const { totalMetaBlocks, totalDataBlocks } = commits.sup;
    const meta = { from: totalMetaBlocks, to: totals.newTotalMetaBlocks || totalMetaBlocks };
    const data = { from: totalDataBlocks, to: totals.newTotalDataBlocks || totalDataBlocks };
    if (meta.to < meta.from || data.to < data.from) {
      throw errnoError('EINVAL', 'devices of a volume cannot shrink');
    }
    if (totals.newTotalMetaBlocks === 0 && totals.newTotalDataBlocks === 0) {
      return growthReport(false, []);
    }

    const unconfirmed = (await s.mounted.all()).flatMap((m) => survey.unconfirmed(m));
    const silent = unconfirmed.filter((m) => m.state === 'silent');
    if (silent.length > 0 && !isLastTry) {
      tx.release();
      for (const { rid } of silent) survey.ask(rid);
      return null;
    }

    // This may repeat a request whose response, with its warning, was lost in a failover.
    if (meta.to === meta.from && data.to === data.from) return growthReport(false, unconfirmed);

    const blocking = unconfirmed.filter((m) => m.state !== 'unsupported');
    if (blocking.length > 0) {
      tx.release();
      return growthReport(true, blocking);
    }

    await addSpace(s, meta, data);
    return growthReport(false, unconfirmed);
  });
}

/** Within a hold. */
async function addSpace(s: ServerContext, meta: Range, data: Range): Promise<void> {
  const { commits, commits: { sup }, metaDevice, dataDevice } = s;
  metaDevice.refreshSize?.();
  dataDevice.refreshSize?.();
  if (meta.to > deviceBlocks(metaDevice, 'large') || data.to > deviceBlocks(dataDevice, 'small')) {
    throw errnoError('EINVAL', 'the devices are smaller than the new sizes');
  }

  await insertRange(s, commits.metaAvail, meta);
  try {
    await insertRange(s, sup.dataAlloc, data);
  } catch (e) {
    await removeRange(s, commits.metaAvail, meta);
    throw e;
  }

  sup.totalMetaBlocks = meta.to;
  sup.totalDataBlocks = data.to;
  if (meta.to > meta.from) s.core.setVolume(metaDevice, commits.stable.hdr.fsid, meta.to);
}

interface Range {
  from: number;
  to: number;
}

async function insertRange(s: ServerContext, aroot: number, { from, to }: Range): Promise<void> {
  const { al, ws } = s.commits.space;
  if (to === from) return;
  await s.core.runAsync('insert new free space', () =>
    s.core.x.ext_insert(al, ws, aroot, from, to - from));
}

async function removeRange(s: ServerContext, aroot: number, { from, to }: Range): Promise<void> {
  const { al, ws } = s.commits.space;
  if (to === from) return;
  try {
    await s.core.runAsync('remove new free space', () =>
      s.core.x.ext_remove(al, ws, aroot, from, to - from));
  } catch (e) {
    throw s.commits.fatal(e);
  }
}
