/**
 * A baseboard management controller for tests: OpenIPMI's `ipmi_sim`, which the real
 * `fence_ipmilan` and `ipmitool` can talk to.
 *
 * The simulator calls a script to read and switch the power, whose state is a file. It listens only
 * on the given address, by default the loopback address, and exits with the test process.
 */
import { spawn } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { Background } from './background.js';
import { skipWithout } from './mounted.js';
import { until } from './until.js';

const BMC_USER = 'admin';
export const BMC_PASSWORD = 'secret';

export interface BmcOptions {
  /** Gets a subdirectory for this controller. */
  dir: string;
  address?: string;
  /** UDP. */
  port: number;
  /** A command prefix, to enter a network namespace. */
  prefix?: readonly string[];
  /** A shell command that has finished before the controller reports that the power is off. */
  onPowerOff?: string;
}

export interface Bmc {
  /** The line of fence-agents.conf for the host with this address. */
  tableLine(hostAddr: string): string;
  isOn(): boolean;
  powerOn(): void;
  stop(): Promise<void>;
}

/** For tap's `skip`: false when IPMI fencing can be tested, else the reason. */
export function skipWithoutIpmi(): false | string {
  return skipWithout('ipmi_sim') || skipWithout('ipmitool') || skipWithout('fence_ipmilan');
}

/** Called as `get power` or `set power 0|1`. */
const CHASSIS = `#!/bin/sh
cd "$(dirname "$0")" || exit
case "$*" in
  'get power') echo "power:$(cat power)" ;;
  'set power 0') sh ./on-power-off >&2; echo 0 > power ;;
  'set power 1') echo 1 > power ;;
  *) exit 1 ;;
esac
`;

const COMMANDS = `mc_setbmc 0x20
mc_add 0x20 0 no-device-sdrs 0x23 9 8 0x9f 0x1291 0xf02
mc_enable 0x20
`;

function lanConfig(address: string, port: number, chassis: string): string {
  return `name "bmc"
set_working_mc 0x20
startlan 1
  addr ${address} ${port}
  priv_limit admin
  allowed_auths_admin md5
  guid 0123456789abcdef0123456789abcdef
endlan
chassis_control "${chassis}"
user 2 true "${BMC_USER}" "${BMC_PASSWORD}" admin 10 md5
`;
}

/** Starts a controller whose host is powered on. */
export async function startBmc(o: BmcOptions): Promise<Bmc> {
  const { address = '127.0.0.1', port, prefix = [] } = o;
  const dir = join(o.dir, `bmc-${address}-${port}`);
  fs.mkdirSync(dir, { recursive: true });
  const file = (name: string, text: string, mode = 0o644): string => {
    fs.writeFileSync(join(dir, name), text, { mode });
    return join(dir, name);
  };
  const power = file('power', '1\n');
  file('on-power-off', o.onPowerOff ?? '');
  const config = file('lan.conf', lanConfig(address, port, file('chassis', CHASSIS, 0o755)));
  const sim = new Background(spawn('setpriv', ['--pdeathsig', 'KILL', ...prefix, 'ipmi_sim', '-n',
    '-c', config, '-f', file('commands', COMMANDS), '-s', dir],
  { stdio: ['ignore', 'pipe', 'pipe'] }));
  const bound = `:${port.toString(16).toUpperCase().padStart(4, '0')} `;
  await until(() => {
    if (sim.child.exitCode !== null) throw new Error(`ipmi_sim: ${sim.err}${sim.out}`);
    const proc = `/proc/${sim.child.pid}`;
    return fs.readFileSync(`${proc}/comm`, 'utf8') === 'ipmi_sim\n' &&
      fs.readFileSync(`${proc}/net/udp`, 'utf8').includes(bound);
  }, 'ipmi_sim listens');
  return {
    // The simulator does not list its cipher suites, for which ipmitool would wait 10 s.
    tableLine: (hostAddr) => `${hostAddr} fence_ipmilan ip=${address} ipport=${port} lanplus=1 ` +
      `cipher=3 username=${BMC_USER} password=${BMC_PASSWORD}`,
    isOn: () => fs.readFileSync(power, 'utf8') === '1\n',
    powerOn: () => { fs.writeFileSync(power, '1\n'); },
    async stop() {
      sim.child.kill('SIGKILL');
      await sim.ended;
    },
  };
}
