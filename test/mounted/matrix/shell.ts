/**
 * Runs the shell snippets of the matrix's tables on the disposable host, with the functions that
 * they share. A snippet stops at its first failing command.
 */
import { spawnSync } from 'node:child_process';
import * as fs from 'node:fs';

export const DIR = '/mnt/archive';
export const KIT = '/root/kit';

const TIMEOUT_SEC = 600;
const OUTPUT = '/scratch/snippet.out';

const FUNCTIONS = String.raw`
DIR=${DIR} KIT=${KIT} VIEW=/mnt/view DEVICES="--meta /dev/meta --data /dev/data"
DUMP=/scratch/latest.dump
umask 022

# Arguments: the expected exit status, and a command.
exits() { local status=0; "${'$'}{@:2}" || status=$?; [ $status = $1 ]; }
# Arguments: a pattern, and a command, whose exit status does not matter.
prints() { { "${'$'}{@:2}" || :; } 2>&1 | tee -a /dev/stderr | grep -cE -- "$1" >/dev/null; }
# Arguments: a user id, and a command.
as() { setpriv --reuid $1 --regid $1 --clear-groups "${'$'}{@:2}"; }

# Arguments: a file, and optionally its size. No two files get the same contents.
put() { yes -- "$TREE/$KIND/$1" | head -c "${'$'}{2:-5000}" >"$1"; }
files() { for name; do put "$name"; done; }
append() { for name; do echo "more of $name" >>"$name"; done; }
# Arguments: a file, the name of an xattr, and optionally its value.
tag() { setfattr -h -n "$2" ${'$'}{3:+-v "$3"} -- "$1"; }
untag() { setfattr -h -x "$2" -- "$1"; }
# Turns lines that end with an inode number into lines that begin with its path.
paths() {
  awk 'NR == FNR {path[$1] = $2; next} {ino = $NF; $NF = ""; print path[ino] "\t" $0 "found"}' \
    <(find . -printf '%i %P\n') -
}

# Changes the bytes of a file on the data device, and lets the archive manager find that.
decay() {
  local block=$(scoutfs get-fiemap --physical $1 | head -n 1)
  printf DECAY | dd of=/dev/data bs=4096 seek=$block conv=notrunc,fsync status=none
  dd if=$1 iflag=nocache count=0 status=none
  exits 1 scoutfs archive verify --online $1
}

# Arguments: a database and statements. Like a crash, it leaves the write-ahead log as it is.
sql() {
  python3 -c 'import os, sqlite3, sys
db = sqlite3.connect(sys.argv[1], isolation_level=None)
for each in sys.argv[2:]: print(*(row[0] for row in db.execute(each)), flush=True)
os._exit(0)' "$@"
}
# Arguments: the first and last row to insert. Their keys are scattered.
rows() {
  echo "with recursive n(i) as (select $1 union all select i + 1 from n where i < $2)
    insert into t select printf('%0200x', i * 2654435761 % 4294967296) from n"
}
# Opening a database changes it, so this opens a copy.
inspect_database() (
  copy=$(mktemp -d); trap "rm -r $copy" EXIT
  timeout 60 cp app.db* $copy 2>/dev/null || { echo unreadable; exit; }
  result=$(sql $copy/app.db 'pragma integrity_check(1)' 'select count(*) from t' 2>&1 | head -n 2)
  [[ $result = ok* ]] && echo $result rows || echo corrupt
)

fingerprint() { find "$@" -type f -printf '%p %s %T@\n' 2>&1 | sort; }
blank() {
  for name; do truncate -s 0 /scratch/$name; done
  truncate -s 9G /scratch/meta; truncate -s 1G /scratch/data
}
once() { scoutfs archive run --once -p $DIR; }
dump() { scoutfs dump-metadata -q --online --keep 24 --upload /dev/meta /var/lib/scoutfs/dumps; }
fetch_dump() { rm -f $DUMP; scoutfs archive dumps --policy $KIT --fetch latest --to $DUMP; }
snapshot() { stop; mkdir -p /scratch/snapshot; cp /scratch/{meta,data} /scratch/snapshot; start; }
roll_back() { cp /scratch/snapshot/* /scratch; }
lose_host() { rm -rf /etc/scoutfs /var/lib/scoutfs/*; : >/etc/fstab; }
doctor_advises_recover() {
  [ -s /etc/fstab ] || return 0
  exits 2 scoutfs doctor -q >/scratch/doctor
  grep -v -- --drill /scratch/doctor | grep 'scoutfs recover'
}

# Arguments: a process id, and a command that succeeds when that process is ready.
await() { until "${'$'}{@:2}"; do kill -0 $1; sleep 0.05; done; }
await_exit() { for pid; do while kill -0 $pid 2>/dev/null; do sleep 0.05; done; done; }
# Arguments: the first word of a step, and a command, which is killed in that step.
kill_in_step() {
  : >/scratch/killed; "${'$'}{@:2}" >/scratch/killed 2>&1 &
  await $! grep -qE "^\[[0-9/]+\] $1" /scratch/killed
  sleep 0.0$((RANDOM % 10)); kill -9 $!; wait $! || :
}
start_agent() {
  rm -f /run/scoutfs/.agents/*
  for each in $(printf '%s\n' $DIR $WRITER | uniq); do
    scoutfs archive run -p $each >>/scratch/agent.log 2>&1 &
    echo $! >>/scratch/agents; await $! has_sockets $(wc -l </scratch/agents)
  done
}
has_sockets() { [ $(ls /run/scoutfs/.agents 2>/dev/null | wc -l) -ge $1 ]; }
stop_agent() {
  kill $(</scratch/agents)
  await_exit $(</scratch/agents)
  rm /scratch/agents
}
mount_view() {
  mkdir -p $VIEW; scoutfs archive mount -p $DIR "$@" $VIEW >>/scratch/view.log 2>&1 &
  echo $! >/scratch/view.pid; await $! mountpoint -q $VIEW
}
# The view's process can still have the volume open.
unmount_view() { umount $VIEW; await_exit $(</scratch/view.pid); }
`;

export interface Ran {
  status: number | null;
  output: string;
}

export class Shell {
  /** Variables that all later snippets get. */
  readonly variables: Record<string, string> = {};

  /** @param siteFunctions can replace the shared ones */
  constructor(private readonly siteFunctions: string) {}

  run(snippet: string, variables: Record<string, string> = {}): Ran {
    const script = `${FUNCTIONS}${this.siteFunctions}
      set -E; trap 'echo "failed: $BASH_COMMAND" >&2' ERR
      ${snippet}`;

    // A daemon that the snippet starts would keep a pipe open.
    fs.rmSync(OUTPUT, { force: true });
    const fd = fs.openSync(OUTPUT, 'a');
    const { status } = spawnSync('timeout', ['-s', 'KILL', `${TIMEOUT_SEC}`, 'bash', '-ec', script],
      { stdio: ['ignore', fd, fd], env: { ...process.env, ...this.variables, ...variables } });
    fs.closeSync(fd);

    return { status, output: fs.readFileSync(OUTPUT, 'latin1').trimEnd() };
  }

  /** @returns the output */
  must(snippet: string, variables: Record<string, string> = {}): string {
    const { status, output } = this.run(snippet, variables);
    if (status !== 0) throw new Error(`${snippet}\nexit status ${status}:\n${output}`);
    return output;
  }
}
