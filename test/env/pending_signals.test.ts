/**
 * Which pending signals end a wait for offline data.
 */
import { constants } from 'node:os';
import t from 'tap';
import { endsDataWait, pendingSignal } from '../../host/env/os/pending_signals.js';

type Names = (keyof typeof constants.signals)[];

const status = (fields: Record<string, Names>): string => Object.entries(fields)
  .map(([field, names]) => `${field}:\t${names.reduce((mask, name) =>
    mask | (1n << BigInt(constants.signals[name] - 1)), 0n).toString(16).padStart(16, '0')}\n`)
  .join('');

const CASES: [string, Record<string, Names>, string][] = [
  ['the freezer or ptrace', {}, 'none'],
  ['job control', { ShdPnd: ['SIGSTOP', 'SIGTSTP', 'SIGCONT'] }, 'none'],
  ['blocked', { ShdPnd: ['SIGTERM'], SigBlk: ['SIGTERM'] }, 'none'],
  ['ignored', { SigPnd: ['SIGHUP'], SigIgn: ['SIGHUP'] }, 'none'],
  ['a handler for a stop signal', { ShdPnd: ['SIGTSTP'], SigCgt: ['SIGTSTP'] }, 'handled'],
  ['a handler for another signal', { ShdPnd: ['SIGSTOP'], SigCgt: ['SIGINT'] }, 'none'],
  ['handlers for notices', { ShdPnd: ['SIGCHLD', 'SIGWINCH'], SigPnd: ['SIGURG'],
    SigCgt: ['SIGCHLD', 'SIGWINCH', 'SIGURG'] }, 'none'],
  ['a handler for SIGINT', { ShdPnd: ['SIGINT'], SigCgt: ['SIGINT'] }, 'sigint'],
  ['killed', { SigPnd: ['SIGKILL'] }, 'fatal'],
  ['a core dump beside a handler', { ShdPnd: ['SIGQUIT', 'SIGINT'], SigCgt: ['SIGINT'] }, 'fatal'],
];
for (const [what, fields, want] of CASES) t.equal(pendingSignal(status(fields)), want, what);

t.equal(endsDataWait(process.pid, false), false, 'this process has no pending signal');
t.equal(endsDataWait(0, true), true, 'a caller that cannot be inspected can be interrupted');
