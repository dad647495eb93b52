/**
 * `scoutfs setup --notify PROGRAM`: names the program in a drop-in of scoutfs-doctor.service.
 *
 * Invariant: a program replaces the previous one only after it has accepted a test message.
 */
import { hostname, userInfo } from 'node:os';
import { dirname, resolve } from 'node:path';
import { readSafe } from '../../env/os/proc.js';
import { realSystem } from '../../env/os/system_files.js';
import { SERVICE_PATH, systemctl } from '../../env/os/systemd.js';
import { replaceFile } from '../../env/os/whole_file.js';
import { asScoutfsError } from '../../observe/errors.js';
import { shellWord } from '../../util/text.js';
import { checkProgram, deliver } from '../notify_program.js';
import type { Setup, Step } from './plan.js';
import { checkOutside, refuse } from './plan.js';
import { DOCTOR_SERVICE, dropInOf } from './wanted_units.js';

const DROP_IN = dropInOf(DOCTOR_SERVICE);

/** Source: systemd.syntax(7), "Quoting". `$` has no meaning in Environment=. */
function dropInText(program: string): string {
  const quoted = program.replace(/["\\]/g, '\\$&').replaceAll('%', '%%');
  return `[Service]\nEnvironment="SCOUTFS_NOTIFY=${quoted}"\n`;
}

/** Any drop-in counts, because an administrator can name the program in their own. */
export const hasNotifyDropIn = (): boolean =>
  realSystem.names(dirname(DROP_IN)).some((name) => name.endsWith('.conf'));

/** Does not run the stored program. @returns null if it can be run, or there is none */
export function storedProgramFault(): string | null {
  const quoted = /^Environment="SCOUTFS_NOTIFY=(.*)"$/m.exec(readSafe(DROP_IN))?.[1];
  if (quoted === undefined) return null;

  try {
    checkProgram(quoted.replaceAll('%%', '%').replace(/\\(.)/g, '$1'));
    return null;
  } catch (e) {
    return asScoutfsError(e).message;
  }
}

/** A program that needs the variables of this shell would fail in the service. */
async function sendTest({ io }: Setup, program: string): Promise<void> {
  const { homedir, username } = userInfo();
  const text = `scoutfs on ${hostname()}: Test message.\n\n`
    + 'This host will send a message when a problem appears or ends.\n';

  await deliver(io.env.clock, program, text,
    { PATH: SERVICE_PATH, HOME: homedir, USER: username, LOGNAME: username });
}

async function configure(program: string): Promise<void> {
  replaceFile(DROP_IN, dropInText(program), { mode: 0o644, withParents: true });
  await systemctl('daemon-reload');
}

function reportStoredProgram(s: Setup): void {
  const command = `scoutfs setup --notify PROGRAM ${shellWord(s.dir)}`;
  if (!hasNotifyDropIn()) s.notes.push(`To be notified of problems, run: ${command}`);

  const fault = storedProgramFault();
  if (fault !== null) s.warn(`${fault}; to set and test a program, run "${command}"`);
}

/** @param isMasked the timer of the health check is masked */
export function planNotify(s: Setup, isMasked: boolean): Step[] {
  const given = s.args.value('notify');
  if (given === undefined) {
    if (s.hasSystemd && !isMasked) reportStoredProgram(s);
    return [];
  }

  const program = resolve(given);
  checkProgram(program);
  checkOutside(s, 'the notification program', program);
  if (isMasked) refuse('scoutfs-doctor.timer is masked: unmask it, or omit --notify');

  // An earlier test does not show that the program still works.
  return [{ name: 'notify', isDone: false,
    text: `Send a test message${s.hasSystemd ? ', and later notifications,' : ''} to ${program}`,
    run: async () => {
      await sendTest(s, program);
      if (s.hasSystemd) await configure(program);
    } }];
}
