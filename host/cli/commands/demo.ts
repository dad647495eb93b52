/**
 * `scoutfs demo` (run by `npm start`): creates a volume on two sparse image files and mounts it.
 *
 * A later run mounts the same volume again. All files are in one directory, which can be deleted
 * after unmounting. With --nodes it runs a cluster (demo_cluster.ts), and with --archive the
 * archive manager (demo_archive.ts). Without root, it runs in a user namespace and opens a shell
 * there (demo_session.ts).
 */
import * as fs from 'node:fs';
import { join, resolve } from 'node:path';
import { canMountLoop } from '../../env/fuse/loop_device.js';
import { openDevice } from '../../env/device.js';
import { mountAt } from '../../env/os/rundir.js';
import { execInUserNamespace, hasEnteredUserNamespace } from '../../env/os/user_namespace.js';
import { WARNING, slotAdvice } from '../../disk/advice.js';
import { mkfs } from '../../tools/mkfs.js';
import { addrText, configuredSlots } from '../../disk/quorum_slots.js';
import type { SlotConfig } from '../../disk/quorum_slots.js';
import { readOfflineSuper } from '../../disk/super.js';
import { joinElement } from '../../mount/options.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { shellWord } from '../../util/text.js';
import type { Args, CommandIo, CommandSpec } from '../command.js';
import { startDemoArchive } from '../demo_archive.js';
import { NODES_MAX, demoSlots, runDemoCluster } from '../demo_cluster.js';
import { programCommand } from '../demo_command.js';
import { demoKeyOption } from '../demo_key.js';
import { DemoSession } from '../demo_session.js';
import { checkHost, checkPlatform, mountVolume } from '../mounting/mount_volume.js';
import { parseInRange } from '../values.js';

const GIB = 1024 ** 3;
/** The images are sparse. A smaller metadata device would leave no space above the reserve. */
const META_BYTES = 8 * GIB;
const DATA_BYTES = 16 * GIB;
/** Each additional node raises the reserve and holds up to 4 GiB of data space. */
const META_BYTES_PER_NODE = 3 * GIB;
const DATA_BYTES_PER_NODE = 5 * GIB;
/** With an archive, the data device is small enough to overflow within seconds. */
const ARCHIVE_DATA_BYTES = GIB / 4;
const DEFAULT_PORT = 19700;
const PORT_MAX = 65535;

/** The slots of the volume in a directory; null without images. @throws EIO if not a volume */
async function slotsIn(baseDir: string): Promise<SlotConfig[] | null> {
  const [metaPath, dataPath] = [join(baseDir, 'meta.img'), join(baseDir, 'data.img')];
  if (!fs.existsSync(metaPath) || !fs.existsSync(dataPath)) return null;
  const meta = await openDevice(metaPath, { readOnly: true });
  try {
    return configuredSlots((await readOfflineSuper(meta)).sb.qconf.slots);
  } finally {
    await meta.close();
  }
}

/** The volume stores its port, so --port helps only before the volume exists. */
async function checkPortFree({ env: { net } }: CommandIo, at: SlotConfig): Promise<void> {
  try {
    const socket = await net.bindUdp(at, () => undefined, () => undefined);
    await socket.close();
  } catch (e) {
    if (asScoutfsError(e).errno !== 'EADDRINUSE') throw e;
    throw errnoError('EADDRINUSE',
      `port ${at.port} is in use, probably by another demo: choose another one with --port`);
  }
}

/**
 * Creates the images and the volume unless they exist. @returns the quorum slots
 * @throws EINVAL if the existing volume has different slots
 */
async function makeVolume(io: CommandIo, baseDir: string, nodes: number, args: Args):
Promise<SlotConfig[]> {
  const portText = args.value('port');
  const port = parseInRange(portText ?? String(DEFAULT_PORT), 'port', 1, PORT_MAX);
  const there = await slotsIn(baseDir);
  if (there !== null) {
    const text = there.map((s) => `${addrText(s.addr)}:${s.port}`).join(', ');
    if (there.length !== nodes || (portText !== undefined && there[0]?.port !== port)) {
      throw errnoError('EINVAL', `${baseDir}: the existing volume has quorum slots ${text}: ` +
        'use the same node count and port, or another directory');
    }
    return there;
  }
  const slots = demoSlots(nodes, port);
  for (const slot of slots) await checkPortFree(io, slot);

  const [metaPath, dataPath] = [join(baseDir, 'meta.img'), join(baseDir, 'data.img')];
  fs.mkdirSync(baseDir, { recursive: true });
  const more = slots.length - 1;
  const metaBytes = META_BYTES + more * META_BYTES_PER_NODE;
  const dataBytes = args.flag('archive') ? ARCHIVE_DATA_BYTES
    : DATA_BYTES + more * DATA_BYTES_PER_NODE;
  for (const [path, bytes] of [[metaPath, metaBytes], [dataPath, dataBytes]] as const) {
    fs.closeSync(fs.openSync(path, 'w', 0o600));
    fs.truncateSync(path, bytes);
  }
  const meta = await openDevice(metaPath);
  const data = await openDevice(dataPath);
  try {
    await mkfs(meta, data, {
      slots, allowSmallSize: true, force: true,
    }, { clock: io.env.clock, random: io.env.random, remark: () => undefined });
  } finally {
    await meta.close();
    await data.close();
  }
  return slots;
}

async function startSingleNode(args: Args, io: CommandIo, baseDir: string): Promise<void> {
  const dir = join(baseDir, 'mnt');
  fs.mkdirSync(dir, { recursive: true });
  if (mountAt(dir) === undefined) {
    const key = await demoKeyOption(io, baseDir);
    await mountVolume(io.env.clock, {
      dataDevice: join(baseDir, 'data.img'), dir,
      options: [joinElement('metadev_path', join(baseDir, 'meta.img')), 'quorum_slot_nr=0', key,
        await canMountLoop() ? 'syncfs' : 'nosyncfs'].join(),
      foreground: false, logPath: join(baseDir, 'scoutfs.log'), logLevel: 'info',
    });
  }
  const archive =
    await startDemoArchive(io, baseDir, [mountAt(dir) ?? []].flat(), args.flag('archive'));
  const word = (name: string): string => shellWord(join(baseDir, name));
  const scoutfs = programCommand();
  io.out(`
A scoutfs volume is mounted at

    ${dir}

Try:    cp -r /usr/share/doc ${word('mnt/')} && du -sh ${word('mnt/doc')}
        df -h ${word('mnt')}
        tail -f ${word('scoutfs.log')}

${archive}Stop:   ${hasEnteredUserNamespace() ? 'exit' : `${scoutfs} umount ${word('mnt')}`}
Check:  ${scoutfs} check ${word('meta.img')} ${word('data.img')}
`);
  io.result({ dir, folder: baseDir });
}

/** @throws EACCES if, for example, an earlier demo ran with sudo */
function checkOwnImages(baseDir: string): void {
  const owner = fs.statSync(join(baseDir, 'meta.img'), { throwIfNoEntry: false })?.uid;
  if (owner === undefined || owner === process.getuid?.()) return;

  throw errnoError('EACCES', `${baseDir}: the volume belongs to uid ${owner}: run it with sudo, `
    + 'or name another directory');
}

async function run(args: Args, io: CommandIo): Promise<number> {
  const nodes = args.value('nodes');
  const count = parseInRange(nodes ?? '1', 'nodes', 1, NODES_MAX);
  const givenDir =
    resolve(args.optional(0) ?? (nodes === undefined ? 'demo' : join('demo', `nodes-${count}`)));

  if (process.getuid?.() !== 0) {
    checkPlatform();
    checkOwnImages(givenDir);
    return execInUserNamespace({ SCOUTFS_RUN_DIR: join(givenDir, 'run') });
  }

  checkHost();
  const slots = await makeVolume(io, givenDir, count, args);
  // Mounts are recorded under their real paths.
  const baseDir = fs.realpathSync(givenDir);

  if (nodes !== undefined) {
    const advice = slotAdvice(count);
    if (advice !== null) io.err(WARNING + advice);
    return runDemoCluster(io, baseDir, slots, args.flag('archive'));
  }

  const start = (): Promise<void> => startSingleNode(args, io, baseDir);
  if (hasEnteredUserNamespace()) return new DemoSession(io, [join(baseDir, 'mnt')]).run(start);

  await start();
  return 0;
}

export const demoCommand: CommandSpec = {
  name: 'demo',
  group: 'Setup',
  args: ['[DIR]'],
  description: 'Create a volume on two image files in DIR (default ./demo) and mount it',
  options: [
    { short: 'n', long: 'nodes', value: 'N',
      description: `Mount it N times (1 to ${NODES_MAX}) as a cluster, until Ctrl-C` },
    { long: 'archive',
      description: 'Also run the archive manager, with a target in DIR and a small data device' },
    { short: 'P', long: 'port', value: 'PORT', description: 'Quorum port (default 19700)' },
  ],
  json: true,
  usageStatus: 2,
  run,
};
