/**
 * `scoutfs dashboard`: a read-only web page with the state of this host's mounts.
 *
 * It is served on the loopback address, at a URL that contains a secret token, until Ctrl-C. The
 * page and its assets come from the package (dashboard/page/, built by scripts/bundle.js), so it
 * works without network access.
 */
import { isUnexplained } from '../../admin/doctor/causes.js';
import { shownFinding } from '../../admin/doctor/examine.js';
import { verdictOf } from '../../admin/doctor/verdict.js';
import { isStopped } from '../../env/os/proc.js';
import { runBounded } from '../../env/os/run_with_timeout.js';
import { readControl } from '../../env/os/control_access.js';
import type { Random } from '../../env/random.js';
import type { MountInfo } from '../../env/os/rundir.js';
import { controlDirOf, listMounts, mountAt } from '../../env/os/rundir.js';
import { packageUrl } from '../../env/paths.js';
import { errnoError } from '../../observe/errors.js';
import type { MountReply } from '../../admin/cluster_view.js';
import { CLUSTER_FILES } from '../../admin/cluster_view.js';
import type { Args, CommandIo, CommandSpec } from '../command.js';
import { gather, restricted } from '../../admin/doctor/facts.js';
import { Feed } from '../../admin/dashboard/feed.js';
import { pathOf } from '../mounting/unmounting.js';
import { parseInRange } from '../values.js';

const LOOPBACK = '127.0.0.1';
const TOKEN_BYTES = 16;
const PORT_MAX = 65535;
const QUEUE_ENTRIES_MAX = 25;
/** The longest that one slow mount may delay an update. */
const REPLY_LIMIT_MS = 1500;
/** Where scripts/bundle.js puts the page. */
export const PAGE_DIR = packageUrl('dist/program/page/');

function newToken(random: Random): string {
  return Buffer.from(random.bytes(TOKEN_BYTES)).toString('hex');
}

/** Daemons that predate `debug/summary` are read file by file. */
const READ = '[ -e "$1/debug/summary" ] || exec echo null; exec cat "$1/debug/summary"';

async function read(dir: string): Promise<ReadonlyMap<string, string> | null> {
  const text = await runBounded(READ, [dir], REPLY_LIMIT_MS);
  if (text === null) return null;
  const texts = JSON.parse(text.toString()) as Record<string, string> | null;
  return texts === null ? readControl(dir, CLUSTER_FILES, REPLY_LIMIT_MS)
    : new Map(Object.entries(texts));
}

async function query(mount: MountInfo): Promise<MountReply> {
  const stopped = mount.alive && isStopped(mount.pid);
  const files = !mount.alive || stopped ? null : await read(controlDirOf(mount.ident));
  return { mount, files, stopped };
}

/** Mounts of the volume at `dir`, or of all volumes. @throws EINVAL */
function chosen(dir: string | undefined): () => readonly MountInfo[] {
  if (dir === undefined) return listMounts;
  const mount = mountAt(pathOf(dir));
  if (mount === undefined) throw errnoError('EINVAL', `${dir}: no volume is mounted here`);
  return () => listMounts().filter((m) => m.fsid === mount.fsid);
}

async function run(args: Args, io: CommandIo): Promise<number> {
  const { env, env: { clock } } = io;
  const port = args.value('port');
  const at = {
    host: LOOPBACK, port: port === undefined ? 0 : parseInRange(port, 'port', 1, PORT_MAX),
  };
  // Imported lazily, so that other commands do not load the web server.
  const { Pages } = await import('../../admin/dashboard/pages.js');
  const dir = args.optional(0);
  const mounts = chosen(dir);
  const feed = new Feed({
    clock, mounts, query,
    queue: async (mount) => (await import('../archive/queue.js'))
      .askQueue(io, mount, { limit: QUEUE_ENTRIES_MAX, scope: 'busy' }),
    doctor: async () => {
      const facts = await gather(env, {});
      const shownFacts = dir === undefined ? facts : await restricted(facts, mounts());
      return verdictOf(shownFacts).findings.filter(isUnexplained).map(shownFinding);
    },
  });
  const pages = new Pages(PAGE_DIR, newToken(env.random), feed);
  const server = await pages.serve(at);
  await feed.start();
  const url = `http://${LOOPBACK}:${server.port}/${pages.token}/`;
  io.out(`The dashboard is at

    ${url}

From another host: run ssh -L ${server.port}:${LOOPBACK}:${server.port} this-host, then open the ` +
    'same URL.\nPress Ctrl-C to stop.');
  io.result({ url });
  await new Promise<void>((resolve) => {
    for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP'] as const) {
      process.once(signal, () => { resolve(); });
    }
  });
  feed.stop();
  await server.close();
  return 0;
}

export const dashboardCommand: CommandSpec = {
  name: 'dashboard',
  group: 'Monitoring',
  args: ['[DIR]'],
  description: 'Serve a local web dashboard for the volume at DIR or all mounted volumes',
  options: [
    { short: 'P', long: 'port', value: 'PORT',
      description: 'Port to listen on (default: any free port)' },
  ],
  json: true,
  usageStatus: 2,
  run,
};
