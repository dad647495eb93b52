/**
 * Shell code for the tests on stock hosts: jobs that use /mnt/archive while they stop, and the
 * checks for a clean shutdown.
 */

/** The ways in which a host runs a job. $job is its command line. */
const STARTERS = {
  /** Ordered as docs/mounting.md advises. */
  ordered: 'systemd-run -q -p KillMode=mixed -p RequiresMountsFor=/mnt/archive $job',
  /** Nothing relates it to the volume: it has no order, and no open file. */
  unordered: 'systemd-run -q -p KillMode=mixed $job',
  login: 'setsid -f nohup $job &>/dev/null',
  /** Like a job of cron, it outlives its service. */
  leftover: 'systemd-run -q -p KillMode=process setsid -fw $job',
  /** As with runc, a shutdown does not stop its scope. */
  container: 'setsid -f systemd-run --scope -p DefaultDependencies=no unshare -m $job &>/dev/null',
};

type JobKind = keyof typeof STARTERS;
export const JOB_KINDS = Object.keys(STARTERS) as JobKind[];
/** Longer than a daemon waits for its users after SIGTERM. */
const STOP_SEC = 6;

/** Waits until a shell condition holds. */
export const waitFor = (condition: string): string => `SECONDS=0
  until { ${condition}; } &>/dev/null; do ((SECONDS < 180)) || exit 1; sleep 0.5; done`;

export const MOUNTED = waitFor('systemctl is-active mnt-archive.mount && '
  + 'grep \'"running":true\' /run/scoutfs/f.*/archive_agent');

/**
 * Starts a job that is slow to stop, and then runs `atStop` in the volume. Until then, it repeats
 * `work`. In both, $name is the kind. The job creates /root/KIND.done if nothing has failed.
 */
export function startJob(kind: JobKind, atStop: string, work = ':'): string {
  return `rm -f /root/${kind}.{runs,done}; cat >/root/${kind}.job <<'END'
set -e; name=${kind} round=0
trap 'stopping=1' TERM; : >/root/$name.runs
until [ "$stopping" ]; do round=$((round + 1)); ${work}; sleep 0.2 || :; done
trap '' TERM; sleep ${STOP_SEC}; cd /mnt/archive
${atStop}
echo $round >/root/$name.done
END
  job='bash /root/${kind}.job'; ${STARTERS[kind]}; ${waitFor(`[ -e /root/${kind}.runs ]`)}`;
}

/** Without an fsync, so only a clean unmount keeps the files. */
export const saveFiles = (stem: string): string =>
  `for i in {1..20}; do seq $i 1000 >${stem}.$i; done`;
export const compareSaved = (stem: string): string =>
  `for i in {1..20}; do seq $i 1000 | cmp - /mnt/archive/${stem}.$i; done`;

export const release = (paths: string): string => `(cd /mnt/archive
  scoutfs archive copy ${paths}; scoutfs archive release ${paths})`;

/** Prints the units that are failed or have ever failed, and the signs of an unclean unmount. */
export const FAILURES = `systemctl --failed --no-legend
  journalctl -q --merge | grep -E 'Failed with result|ordering cycle|Failed unmounting|timed out' || :
  grep -iE 'fenc|still busy' /var/log/scoutfs/scoutfs.log || :`;
