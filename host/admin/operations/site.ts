/**
 * A mounted volume that `scoutfs recover` or `scoutfs setup` recovers from a kit.
 *
 * Invariant: every warning of an operation, and every file that it names, goes to the loss report.
 */
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { completeQuotedSuggestions } from '../../util/suggestions.js';
import { withSpareAdvice } from '../archive/kit_file.js';
import type { ToolIo } from '../io.js';
import type { Kit } from '../kit/kit_format.js';
import type { ArchiveHost } from './host.js';
import type { LossReport } from './loss_report.js';

export type Output = Pick<ToolIo, 'out' | 'err'>;

export const NO_OUTPUT: Output = { out: () => undefined, err: () => undefined };

export interface Site {
  kit: Kit;
  /** Where the volume is mounted now, and where its users will find it. */
  mount: string;
  dir: string;
  report: LossReport;
  /** What the administrator should know or do afterwards. */
  notes: string[];
  /** Its volume is temporary. Its report is only printed, and omits the changes since the dump. */
  isDrill?: true;
  /** Opens the volume for the time of `use`. */
  withHost<T>(output: Output, use: (host: ArchiveHost) => Promise<T>): Promise<T>;
}

const publicText = ({ mount, dir }: Site, line: string): string =>
  completeQuotedSuggestions(line.replaceAll(mount, dir), { mount: dir });

export function addDetail(site: Site, line: string): void {
  site.report.add('detail', publicText(site, line));
}

export function addLoss(site: Site, line: string): void {
  site.report.add('loss', publicText(site, line));
}

function reportingLosses(site: Site, host: ArchiveHost): ArchiveHost {
  const loss = (line: string): void => { addLoss(site, line); };
  return { ...host, recoveryEffects: (kit) => ({ ...host.recoveryEffects(kit), loss }) };
}

/** The same site, whose operations count the exempt files instead of reporting each. */
export function countingExempt(site: Site): Site {
  const onExempt = (ino: number): void => { site.report.exempt.add(ino); };
  const withHost: Site['withHost'] = (output, use) => site.withHost(output, (host) =>
    use({ ...host, recoveryEffects: (kit) => ({ ...host.recoveryEffects(kit), onExempt }) }));

  return { ...site, withHost };
}

/** Runs an operation, and reports its messages. */
export function operate<T>(site: Site, operation: (host: ArchiveHost) => Promise<T>): Promise<T> {
  const { kit, mount, report } = site;
  const output: Output = {
    out: (line) => { report.add('note', line); },
    err: (line) => { addDetail(site, line); },
  };

  const result = site.withHost(output, (host) => operation(reportingLosses(site, host)));
  return result.catch((e: unknown) => {
    const { errno, message } = asScoutfsError(e);
    throw errnoError(errno, withSpareAdvice(kit, completeQuotedSuggestions(message, { mount })));
  });
}
