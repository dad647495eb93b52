/**
 * Fencing as in a data centre: `scoutfs fenced` runs on each host, with a configuration like
 * upstream's and a shared power switch.
 *
 *   host 0: scoutfs fenced --run--> power-switch -+
 *   host 1: scoutfs fenced --run--> power-switch -+--> SIGKILL for the daemon that has the rid
 *   host 2: scoutfs fenced --run--> power-switch -+    in the run directory of the address
 *
 * The power switch is a shell script. It succeeds when that daemon and all its threads have exited,
 * even if it was stopped, or when no daemon on that host has the rid. It logs the arguments and the
 * action of each call. It is out of band, so network faults do not affect it.
 */
import { spawn } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { Background } from './background.js';
import type { Host } from './clustermounts.js';
import { programPath } from './shared.js';
import { until } from './until.js';

/** Upstream's default is 2 s. */
const DELAY_SEC = 0.2;

/** One call of the power switch. */
export interface FenceCall {
  /** Number of the host whose `scoutfs fenced` made it. */
  by: number;
  /** The arguments from the configuration. */
  args: readonly string[];
  rid: string;
  addr: string;
  /** The outcome; null while the call is running. */
  done: 'killed' | 'gone' | null;
}

/**
 * $1 is the call log, $2 has a line `address run-directory` for each host. A process
 * is identified by its pid and start time; a zombie without other threads cannot write.
 */
const POWER_SWITCH = `#!/bin/sh
calls=$1 hosts=$2
rid=$SCOUTFS_FENCED_REQ_RID addr=$SCOUTFS_FENCED_REQ_IP
call=$$-$(date +%s%N)
note() { printf '%s\\n' "$call $1 $POWER_HOST $rid $addr $2" >> "$calls"; }
lives() {
  set -- "$1" "$2" $(sed 's/.*) //' "/proc/$1/stat" 2>/dev/null)
  [ "\${22}" = "$2" ] || return 1
  [ "$3" != Z ] || [ "$(ls "/proc/$1/task" 2>/dev/null | wc -l)" -gt 1 ]
}
note begins "$*"
sleep "$POWER_DELAY_SEC"
run=$(sed -n "s|^$addr ||p" "$hosts")
[ -n "$run" ] || exit 3
did=gone
for record in "$run"/.mounts/*; do
  [ "$(cat "$record/rid" 2>/dev/null)" = "$rid" ] || continue
  read -r pid start < "$record/pid" || continue
  while lives "$pid" "$start"; do
    did=killed
    # The process can exit between the check and the signal. Only the check decides.
    kill -KILL "$pid" 2>/dev/null
    sleep 0.02
  done
done
note ends "$did"
`;

export class Fencing {
  private constructor(private readonly callsPath: string,
    private readonly daemons: readonly Background[]) {}

  /** Starts the daemon of every host. @param dir gets the script, configurations and call log */
  static async start(dir: string, hosts: readonly Host[], switchDelaySec = 0): Promise<Fencing> {
    fs.mkdirSync(dir, { recursive: true });
    const file = (name: string, text: string, mode = 0o644): string => {
      const path = join(dir, name);
      fs.writeFileSync(path, text, { mode });
      return path;
    };
    const script = file('power-switch', POWER_SWITCH, 0o755);
    const calls = file('calls', '');
    const table = file('hosts', hosts.map((h) => `${h.addr} ${h.runDir}\n`).join(''));
    const daemons = hosts.map((h, i) => startDaemon(h, file(`fenced${i}.conf`,
      `# Host ${i}\nSCOUTFS_FENCED_DELAY=${DELAY_SEC}\nSCOUTFS_FENCED_RUN=${script}\n`
      + `SCOUTFS_FENCED_RUN_ARGS="${calls} ${table}"\nexport POWER_HOST=${i}\n`
      + `export POWER_DELAY_SEC=${switchDelaySec}\n`)));
    const fencing = new Fencing(calls, daemons);
    await until(() => daemons.every((d) => d.out.includes('SCOUTFS_FENCED_RUN_ARGS')),
      'scoutfs fenced runs on every host');
    return fencing;
  }

  /** All calls of the power switch so far, in the order in which they began. */
  get calls(): FenceCall[] {
    const all = new Map<string, FenceCall>();
    for (const line of fs.readFileSync(this.callsPath, 'utf8').split('\n')) {
      const [id = '', what, by, rid = '', addr = '', ...words] = line.split(' ');
      if (what === 'begins') {
        all.set(id, { by: Number(by), rid, addr, args: words, done: null });
      }
      const call = all.get(id);
      if (what === 'ends' && call !== undefined) {
        call.done = words[0] === 'killed' ? 'killed' : 'gone';
      }
    }
    return [...all.values()];
  }

  /** The calls for one mount. */
  callsFor(rid: string): FenceCall[] {
    return this.calls.filter((c) => c.rid === rid);
  }

  /** The lines that the daemons wrote to standard error. */
  get loggedErrors(): string[] {
    return this.daemons.flatMap((d) => d.err.split('\n').filter((l) => l !== ''));
  }

  /** The standard output of a host's daemon. */
  output(host: number): string {
    return this.daemons[host]?.out ?? '';
  }

  /** Stops the daemons with SIGTERM. @returns their exit statuses */
  async stop(): Promise<(number | null)[]> {
    for (const d of this.daemons) d.child.kill('SIGTERM');
    return Promise.all(this.daemons.map((d) => d.ended));
  }

  /** Kills the daemons, for teardown. */
  end(): void {
    for (const d of this.daemons) d.child.kill('SIGKILL');
  }
}

function startDaemon(host: Host, config: string): Background {
  // The daemon is killed when this process exits for any reason.
  const words = ['--pdeathsig', 'KILL', ...host.prefix, process.execPath,
    programPath('scoutfs-fenced'), '-c', config];
  return new Background(spawn('setpriv', words, { stdio: ['ignore', 'pipe', 'pipe'],
    env: { ...process.env, SCOUTFS_RUN_DIR: host.runDir } }));
}
