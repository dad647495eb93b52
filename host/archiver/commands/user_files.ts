/**
 * Pins, unpins and queues one batch of files for a user, or for root.
 *
 * Invariants
 *   - files are named by inode number and judged as open inodes, so no rename or symlink matters
 *   - an inode that is forbidden gives the same result as one that does not exist
 *   - a batch of pins that exceeds a limit changes no file
 */
import type { Peer } from '../../env/os/agent_socket.js';
import { asScoutfsError } from '../../observe/errors.js';
import { strerrorNr } from '../../observe/strerror.js';
import { forEachLimit } from '../../util/async.js';
import { ageText, bytesText, counted, printable } from '../../util/text.js';
import { agentWithoutPins } from '../agent/pin_pass.js';
import { usersOf } from '../policy/users.js';
import type { UserLimits } from '../quota/user_counts.js';
import { countUsage, hasRequest, limitsOf, pinnedFile, spaceOf } from '../quota/user_counts.js';
import type { Usage } from '../quota/user_usage.js';
import { NO_USAGE, loadUsage, saveUsage, sumOf, usageUids, withUsageLock }
  from '../quota/user_usage.js';
import { BUSY_TEXT, despiteLease, isBusy } from '../state/busy.js';
import { PIN_REVOKED, endOfEntries, readPin, readPins, removePins, unexpired, writePin }
  from '../state/file_pins.js';
import { addRequest } from '../state/stage_requests.js';
import type { Stop } from '../stop.js';
import { isFatal } from '../stop.js';
import type { Context } from '../store/context.js';
import { userError } from '../users/call.js';
import { LivePermissions } from '../users/permissions.js';
import { InodeBatch } from '../volume/inode_batch.js';
import type { Inode, InodeStat } from '../volume/volume.js';
import { BLOCK_BYTES } from '../volume/volume.js';

export const NOT_OWNED = 'you do not own it, or it was deleted';
const NOT_READABLE = 'you cannot read it, or it was deleted';
const UNPIN = "pin fewer files, or run 'scoutfs archive unpin PATH'";

/** Empty if there was nothing to do. */
export interface FileResult {
  bytes?: number;
  /** Of a pinned file: what has yet to be staged. */
  offlineBytes?: number;
  /** Why it has failed. */
  reason?: string;
}

export interface BatchReply {
  /** In the order of the request. */
  results: FileResult[];
  /** Why the command cannot continue. */
  refusal?: string;
  /** When the pins expire. */
  until?: number | null;
  /** See `PinOptions`. */
  planned?: Usage;
}

export interface PinOptions {
  /** null for as long as the policy allows */
  forMs: number | null;
  /** Only checks the limits, for this batch and the need of the earlier ones. */
  planned?: Usage | undefined;
}

const offlineBytesOf = ({ size, offlineBlocks }: InodeStat): number =>
  Math.min(size, offlineBlocks * BLOCK_BYTES);

const isDirectory = ({ posix }: Inode): boolean => posix.type === 'directory';

function whyOverLimit(used: Usage, need: Usage, limits: Usage): string | null {
  const exceeds = (key: keyof Usage): boolean =>
    need[key] > 0 && used[key] + need[key] > limits[key];
  if (exceeds('bytes')) {
    return `the files need ${bytesText(need.bytes)} or more, and you have pinned ${
      bytesText(used.bytes)} of your limit of ${bytesText(limits.bytes)}: ${UNPIN}`;
  }
  if (exceeds('files')) {
    return `you can pin ${counted(limits.files, 'file')}, including directories, and have pinned ${
      used.files}: ${UNPIN}`;
  }
  return exceeds('requests') ? `you can have ${counted(limits.requests, 'pending stage request')}: `
    + "try again when some are served, or run 'scoutfs archive stage PATH'" : null;
}

export class UserFiles {
  private readonly uid: number;
  private readonly results = new Map<bigint, FileResult>();

  constructor(private readonly ctx: Context, private readonly peer: Peer,
    private readonly stop: Stop, private readonly inos: readonly bigint[]) {
    this.uid = peer.uid;
    if (ctx.policy.targets.length === 0) {
      throw userError('EOPNOTSUPP', 'the archive policy has no targets, so it manages no file');
    }
  }

  get reply(): BatchReply {
    return { results: this.inos.map((ino) => this.results.get(ino) ?? {}) };
  }

  async pin({ forMs, planned }: PinOptions): Promise<BatchReply> {
    const { ctx, uid } = this;
    const [until, limits] = [await this.pinUntil(forMs), await limitsOf(ctx, uid)];
    const permissions = new LivePermissions(ctx.volume, this.peer);
    const mayPin = async (file: Inode): Promise<boolean> => this.owns(file) ||
      (isDirectory(file) && await permissions.mayCreateIn(file));
    return withUsageLock(ctx, uid, this.stop, async () => {
      const needs = new Map<bigint, Usage & { firstBytes: number }>();
      await this.each(this.inos, mayPin, NOT_OWNED, async (file) => {
        const [{ bytes, isOffline }, old] = [await spaceOf(file), await pinnedFile(ctx, file, uid)];
        const requests = Number(isOffline && !await hasRequest(file, uid));
        needs.set(file.ino, old?.holds === true
          ? { files: 0, bytes: 0, requests, firstBytes: uid === 0 ? bytes : old.pin.bytes }
          : { files: 1, bytes, requests, firstBytes: bytes });
        return {};
      });
      const need = [...needs.values()].reduce<Usage>(sumOf, planned ?? NO_USAGE);
      const { used, refusal } = await this.reserve(need, limits, planned !== undefined);
      if (refusal !== null) return { results: [], refusal };
      if (planned !== undefined) return { results: [], planned: need };
      await this.committing(sumOf(used, need), () => this.each(needs.keys(), mayPin, NOT_OWNED,
        async (file) => {
          const [since, bytes] = [ctx.now(), needs.get(file.ino)?.firstBytes ?? 0];
          const next = isDirectory(file) ? await this.firstNewEntry(file) : undefined;
          await despiteLease(() => file.removeXattr(PIN_REVOKED));
          await writePin(file, { uid, since, until, bytes, next });
          if (isDirectory(file)) return {};
          // After the pin, because a release may have been running.
          const stat = await file.stat().catch((e: unknown) => {
            // The keeper stages a leased file later.
            if (!isBusy(e)) throw e;
            return null;
          });
          const offlineBytes = stat === null ? 0 : offlineBytesOf(stat);
          if (offlineBytes > 0) await addRequest(file, uid, since);
          return { bytes: file.posix.size, offlineBytes };
        }));
      return { ...this.reply, until };
    });
  }

  /** Root removes the owner's pin too. The next count corrects the usage. */
  async unpin(): Promise<BatchReply> {
    const { ctx, uid } = this;
    const files = new Set<bigint>();
    const mayUnpin = async (file: Inode): Promise<boolean> => this.owns(file) ||
      (isDirectory(file) && (uid === 0 || await readPin(file, uid) !== null));
    // Directories come first, or the keeper could pin their new files again.
    await this.each(this.inos, mayUnpin, NOT_OWNED, async (file) => {
      if (isDirectory(file)) await removePins(file, uid);
      else files.add(file.ino);
      return {};
    });
    await this.eachOwned(async (file) => {
      const pins = await readPins(file, await file.hiddenXattrNames());
      await removePins(file, uid);
      const [first] = unexpired(pins, ctx.now());
      if (first?.uid === 0 && uid !== 0) return { reason: "only root can remove root's pin" };
      return first === undefined ? {} : { bytes: file.posix.size };
    }, files);
    await ctx.volume.sync();
    return this.reply;
  }

  /** Anyone who can read a file can stage it by reading, and so may request that too. */
  async requestStage(): Promise<BatchReply> {
    const { ctx, uid } = this;
    const permissions = new LivePermissions(ctx.volume, this.peer);
    const mayRead = async (file: Inode): Promise<boolean> =>
      this.owns(file) || (file.posix.type === 'file' && await permissions.mayRead(file));
    const wanted = new Set<bigint>();
    await this.each(this.inos, mayRead, NOT_READABLE, async (file) => {
      const bytes = offlineBytesOf(await file.stat());
      if (bytes > 0 && await hasRequest(file, uid)) return { bytes };
      if (bytes > 0) wanted.add(file.ino);
      return {};
    });
    if (wanted.size === 0) return this.reply;
    const [need, limits] = [{ ...NO_USAGE, requests: wanted.size }, await limitsOf(ctx, uid)];
    return withUsageLock(ctx, uid, this.stop, async () => {
      const { used, refusal } = await this.reserve(need, limits, true);
      const inos = [...wanted].slice(0, Math.max(0, limits.requests - used.requests));
      const usage = { ...used, requests: used.requests + inos.length };
      await saveUsage(ctx, uid, usage);
      await this.committing(usage, () => this.each(inos, mayRead, NOT_READABLE, async (file) => {
        const bytes = offlineBytesOf(await file.stat());
        await addRequest(file, uid, ctx.now());
        return { bytes };
      }));
      return { ...this.reply, ...refusal !== null && { refusal } };
    });
  }

  /** Sets the result of each file. The task must be safe to repeat (`InodeBatch`). */
  eachOwned(task: (file: Inode) => Promise<FileResult>, inos: Iterable<bigint> = this.inos):
  Promise<void> {
    return this.each(inos, (file) => this.owns(file), NOT_OWNED, task);
  }

  setResult(ino: bigint, result: FileResult): void {
    this.results.set(ino, result);
  }

  private owns({ posix }: Inode): boolean {
    return posix.type === 'file' && [0, posix.uid].includes(this.uid);
  }

  /** The command names the existing entries itself. A renewal keeps the keeper's position. */
  private async firstNewEntry(dir: Inode): Promise<bigint> {
    const old = await readPin(dir, this.uid);
    return old?.next ?? await endOfEntries(dir, () => { this.stop.check(); });
  }

  private async each(inos: Iterable<bigint>, allows: (file: Inode) => boolean | Promise<boolean>,
    denied: string, task: (file: Inode) => Promise<FileResult>): Promise<void> {
    const inodes = new InodeBatch(this.ctx);
    await forEachLimit([...new Set(inos)], inodes.parallel, async (ino) => {
      this.stop.check();
      let isAllowed = false;
      const result = await inodes.use(ino, async (file) => {
        isAllowed = file.posix.nlink > 0 && await allows(file);
        return isAllowed ? task(file) : null;
      }).catch((e: unknown) => {
        if (isFatal(e)) throw e;
        const { errno, message } = asScoutfsError(e);
        const reason = isBusy(e) ? BUSY_TEXT : this.uid === 0 ? message : strerrorNr(errno);
        return isAllowed || this.uid === 0 ? { reason } : null;
      });
      this.results.set(ino, result ?? { reason: denied });
    });
  }

  /** @throws unless all agents and the policy would honour such a pin */
  private async pinUntil(forMs: number | null): Promise<number | null> {
    const { ctx } = this;
    const older = await agentWithoutPins(ctx);
    if (older !== undefined) {
      throw userError('EBUSY', `the agent on ${printable(older.host)} is of an earlier release, `
        + 'which ignores pins: it must be upgraded or stopped first');
    }
    const longestMs = this.uid === 0 ? null : usersOf(ctx.policy)?.pinMs ?? null;
    if (forMs !== null && longestMs !== null && forMs > longestMs) {
      throw userError('EINVAL', `the archive policy limits pins to ${ageText(longestMs)}: use a `
        + 'shorter --for, or leave it out');
    }
    const durationMs = forMs ?? longestMs;
    return durationMs === null ? null : ctx.now() + durationMs;
  }

  /** Adds `need` to the user's entry if it fits. @returns the usage without it */
  private async reserve(need: Usage, limits: UserLimits, isCheck: boolean):
  Promise<{ used: Usage; refusal: string | null }> {
    const { ctx, uid } = this;
    const attempt = async (used: Usage): Promise<string | null> => {
      const refusal = whyOverLimit(used, need, limits);
      if (refusal !== null) return refusal;
      // Written before the others are read, so two users cannot both take the last of the total.
      if (!isCheck) await saveUsage(ctx, uid, sumOf(used, need));
      const fits = need.bytes === 0 ||
        await this.othersBytes() + used.bytes + need.bytes <= limits.totalBytes;
      return fits ? null : `the pins of all users would exceed ${bytesText(limits.totalBytes)}: `
        + 'pin fewer files, or ask root to raise users.pin_total';
    };
    const stored = await loadUsage(ctx, uid);
    if (stored !== null && await attempt(stored) === null) return { used: stored, refusal: null };
    if (stored !== null) await saveUsage(ctx, uid, stored);
    const used = await countUsage(ctx, uid, this.stop);
    const refusal = await attempt(used);
    if (refusal !== null || isCheck) await saveUsage(ctx, uid, used);
    return { used, refusal };
  }

  private async othersBytes(): Promise<number> {
    let bytes = 0;
    for (const uid of await usageUids(this.ctx)) {
      if (uid !== 0 && uid !== this.uid) bytes += (await loadUsage(this.ctx, uid))?.bytes ?? 0;
    }
    return bytes;
  }

  /** Saves the usage again, so that the keeper discards a count that it has begun meanwhile. */
  private async committing(usage: Usage, change: () => Promise<void>): Promise<void> {
    try {
      await change();
    } finally {
      await this.ctx.volume.sync();
      await saveUsage(this.ctx, this.uid, usage);
    }
  }
}
