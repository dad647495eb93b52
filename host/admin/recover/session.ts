/**
 * What the parts of `scoutfs recover` share: the request, and a recovery that is under way.
 */
import type { SlotConfig } from '../../disk/quorum_slots.js';
import type { Kit } from '../kit/kit_format.js';
import type { LossReport } from '../operations/loss_report.js';
import type { Setup } from '../setup/plan.js';
import { siteOf } from '../setup/plan.js';
import type { Answers, Question } from './decision.js';
import type { FileRun } from './file_steps.js';
import type { Journal } from './journal.js';
import { saveJournal } from './journal.js';
import { repairsOf } from './repair_losses.js';

export interface Progress {
  update(what: string, done: number, total: number, unit?: string): void;
  stop(): void;
}

export interface Request extends Setup {
  kit: Kit;
  kitPath: string;
  atMs: number | null;
  /** Those of `-Q`. */
  slots: SlotConfig[] | null;
  /** @param isLogged without a terminal it prints a line per minute, and otherwise nothing */
  startProgress(isLogged?: boolean): Progress;
  /** Asks on a terminal, and adds the answer. @throws if it is not given, naming the option */
  ask(question: Question, answers: Answers): Promise<void>;
}

export interface Run extends FileRun {
  s: Request;
  journal: Journal;
}

/** @param mount the private mount point */
export function newRun(s: Request, journal: Journal, report: LossReport, mount: string): Run {
  return {
    ...siteOf(s, s.kit, mount, report), s, journal,
    allowGaps: s.args.flag('allow-gaps'),
    saveJournal: () => { saveJournal(s, journal); },
    ask: (question) => s.ask(question, journal.answers),
    repairs: () => repairsOf(s, mount),
  };
}
