/**
 * `scoutfs archive mount`: shows the history as a read-only directory (`archiver/view`). It stays
 * in the foreground and logs to standard error. It ends with status 0 when the directory is
 * unmounted, and on SIGINT, SIGTERM or SIGHUP. A second signal ends it at once.
 *
 * Invariant: whatever can be refused is refused before the mount, and a failure after it unmounts.
 */
import { readPolicyOrKit } from '../../admin/archive/kit_file.js';
import type { Policy, ViewSession } from '../../archiver.js';
import {
  LiveVolume, Recovery, ViewSource, catalogueText, serveView, usersOf,
} from '../../archiver.js';
import { openFuseDevice } from '../../env/fuse/device.js';
import type { FuseMount } from '../../env/fuse/mount.js';
import { mountFuse, unmountFuse } from '../../env/fuse/mount.js';
import { openLog } from '../../env/open_log.js';
import { isDying } from '../../env/os/caps.js';
import { isHeld, mountOn, mountTable } from '../../env/os/mount_table.js';
import { escapePath } from '../../env/os/path_bytes.js';
import { endsDataWait } from '../../env/os/pending_signals.js';
import { isSambaThread } from '../../env/os/proc.js';
import { notifyReady } from '../../env/os/systemd.js';
import { errnoError } from '../../observe/errors.js';
import type { Log } from '../../observe/log.js';
import { printable } from '../../util/text.js';
import type { Args, CommandIo } from '../command.js';
import { UsageError } from '../command.js';
import { pathOf } from '../mounted.js';
import { toolProgress } from '../progress.js';
import { VIEW_SUBTYPE, checkMountPoint, checkOutsideTargets } from './mount_point.js';
import { parseAt, recoveryEffects } from './recovery.js';
import { STOP_SIGNALS, archiveCommand, requireRoot } from './session.js';

/** No request keeps its slot, because the view gets no WRITE. */
const REQUEST_SLOTS = 8;

async function openSource(args: Args, io: CommandIo, dir: string, live: LiveVolume | null,
  log: Log): Promise<ViewSource> {
  const { clock } = io.env;
  const { policy, kit } = live === null ? readPolicyOrKit(args.value('policy') ?? '', io)
    : { policy: await live.policy(), kit: null };
  if (args.flag('users') && usersOf(policy)?.restore !== true) {
    throw errnoError('EPERM', "the policy does not let users restore; set 'restore: on' in its "
      + "section 'users', or omit --users");
  }

  // Sorting a catalogue without an index can take long, so a log gets the progress too.
  const effects = { ...recoveryEffects(io, kit ?? undefined), progress: toolProgress(io) };
  const archiveId = live?.archiveId() ?? kit?.archiveId ?? null;
  const openTargets = async (each: Policy): Promise<Recovery> => {
    await checkOutsideTargets(clock, dir, each);
    return await Recovery.open(effects, each, archiveId,
      { revision: kit?.revision, failsOverEarly: true });
  };
  return await ViewSource.open(policy, { clock, log, live, openTargets });
}

function atMsOf(name: string, nowMs: number): number | null {
  try {
    return parseAt(name, nowMs);
  } catch (e) {
    if (e instanceof UsageError) return null;
    throw e;
  }
}

/** Wherever it has been moved or bound. A mount that covers it is left alone. */
async function detach({ identity }: FuseMount): Promise<void> {
  for (const { id, minor, dir } of mountTable().toReversed()) {
    if (minor !== identity.minor || !isHeld(identity) || mountOn(dir)?.id !== id) continue;

    await unmountFuse(dir, true).catch((e: unknown) => {
      // systemd unmounts at the same time during a shutdown.
      if (mountOn(dir)?.id === id) throw e;
    });
  }
}

/** @returns a promise of the first signal, and the function that ends the wait for it */
function awaitSignal(): [signalled: Promise<void>, cancel: () => void] {
  let cancel = (): void => undefined;
  const signalled = new Promise<void>((resolve) => {
    cancel = () => {
      for (const signal of STOP_SIGNALS) process.off(signal, cancel);
      resolve();
    };
    for (const signal of STOP_SIGNALS) process.on(signal, cancel);
  });
  return [signalled, cancel];
}

async function serve(io: CommandIo, dir: string, source: ViewSource, isShared: boolean, log: Log):
Promise<void> {
  const [signalled, ignoreSignals] = awaitSignal();
  let fuse: FuseMount | undefined;
  let session: ViewSession | undefined;
  try {
    fuse = await mountFuse({ source: 'history', dir, subtype: VIEW_SUBTYPE, readOnly: true,
      extra: ['nosuid', 'nodev', 'noexec'] });
    session = serveView(openFuseDevice(fuse.fd, false, REQUEST_SLOTS), source, {
      clock: io.env.clock, log, isShared, atMsOf, isDying, endsDataWait, isSambaThread,
    });

    await session.ready;
    const chain = source.history.listing.latest;
    io.out(`${escapePath(dir)} shows the history up to ${catalogueText({ chain })}.`);
    await notifyReady();

    await Promise.race([session.ended, signalled]);
  } finally {
    try {
      // umount(8) can access the mount, so it is still being served.
      if (fuse !== undefined) await detach(fuse);
    } finally {
      session?.close();
      ignoreSignals();
    }
  }
}

async function run(args: Args, io: CommandIo): Promise<number> {
  if (args.positional(0) === '') throw new UsageError('DIRECTORY must not be empty');
  if (args.flag('policy') && args.flag('path')) {
    throw new UsageError('give either --policy or -p, not both');
  }
  requireRoot();

  const dir = await checkMountPoint(args.positional(0));
  const log = openLog({
    hasEscapedNames: true, write: (line) => { io.err(printable(line.trimEnd())); },
  });
  const warn = (message: string): void => { log.warn(message); };
  await using live = args.flag('policy') ? null
    : await LiveVolume.open(pathOf(args), { clock: io.env.clock, warn });
  await using source = await openSource(args, io, dir, live, log);

  // The working directory may be in the volume.
  process.chdir('/');
  // Another view may have started meanwhile.
  await checkMountPoint(dir);
  await serve(io, dir, source, args.flag('users'), log);
  return 0;
}

export const mountCommand = archiveCommand({
  name: 'mount',
  args: ['DIRECTORY'],
  json: false,
  description: 'Show every retained time as a read-only directory, until it is unmounted',
  options: [
    { long: 'policy', value: 'FILE',
      description: 'Use no volume, but this policy or recovery kit' },
    { long: 'users',
      description: 'Let users read the versions that their permissions have allowed ever since' },
  ],
  examples: [
    ['Browse the history of a volume', 'scoutfs archive mount -p /mnt/archive /mnt/history'],
    ['Read files after a disaster, before a rebuild',
      'scoutfs archive mount --policy archive.kit /mnt/history'],
  ],
  // The log's thread would write into the progress line.
  logsTo: () => (process.stderr.isTTY ? [] : ['err']),
  run,
});
