/**
 * The systemd unit that a process belongs to, and its move into a scope.
 *
 * Invariant: nothing here needs a D-Bus daemon. Source: cgroups(7), systemd.scope(5).
 */
import { namesSafe, pidPath, readSafe } from './proc.js';
import { runBounded } from './run_with_timeout.js';

const MOVE_TIMEOUT_MS = 30_000;
/** Below any other parent than slices, a unit belongs to a user's manager or to a guest. */
const UNIT_PATH = /^(?:\/[^/]+\.slice)*\/([^/]+\.(?:service|scope|mount))(?:\/|$)/;

/**
 * Arguments: the scope, its description, and the pids. systemd-run takes no existing process, so a
 * shell in the new scope moves them. It reads its script from standard input, because some versions
 * of systemd-run expand variables in arguments. The second path is for cgroup v1.
 */
const MOVE = `export scope="$1"; text=$2; shift 2
exec systemd-run --quiet --scope --collect --unit="$scope" --description="$text" \\
  --slice=system.slice -p Delegate=yes -p DefaultDependencies=no sh -s "$@" <<'END'
for root in /sys/fs/cgroup /sys/fs/cgroup/*; do
  procs=$root/system.slice/$scope/cgroup.procs
  [ ! -e "$procs" ] || for pid; do echo "$pid" >"$procs"; done
done
END`;

/** The unit of the system manager that has the process; '' if there is none. */
export function unitOfProcess(pid: number): string {
  // Either hierarchy can exist without being the one that systemd uses.
  const paths = readSafe(pidPath(pid, 'cgroup')).match(/(?<=^(\d+:name=systemd|0:):).*/gm) ?? [];
  const [unit = ''] = paths.reverse().flatMap((path) => UNIT_PATH.exec(path)?.[1] ?? []);

  // systemd adds an underscore to a name that could be taken for a file of the kernel.
  return unit.replace(/^_/, '');
}

function childrenOf(pid: number): string[] {
  return namesSafe(pidPath(pid, 'task'))
    .flatMap((tid) => readSafe(pidPath(pid, `task/${tid}/children`)).match(/\d+/g) ?? []);
}

/**
 * Moves a process and its children into a new scope, which a shutdown does not stop.
 * @returns whether the process is in that scope
 */
export async function moveToScope(pid: number, scope: string, description: string):
Promise<boolean> {
  await runBounded(MOVE, [scope, description, String(pid), ...childrenOf(pid)], MOVE_TIMEOUT_MS);
  return unitOfProcess(pid) === scope;
}
