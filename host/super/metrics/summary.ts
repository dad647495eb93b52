/**
 * The control file `debug/summary`: several control files as one JSON object, keyed by path.
 *
 * Reading a control file needs a child process (env/control_access.ts), so a client that polls
 * every second reads this file instead of eight. Files that the mount lacks are omitted.
 */
import { REPORT_FILE } from '../../observe/archive/agent_report.js';
import type { ControlTree } from '../../observe/control.js';

const FILES = [
  'quorum/status', 'quorum/is_leader', 'debug/members', 'debug/mounts', 'debug/pending',
  'debug/events', 'debug/metrics', REPORT_FILE,
] as const;

export async function summaryText(tree: ControlTree): Promise<string> {
  const texts = await Promise.all(FILES.map(async (path): Promise<[string, string][]> => {
    try {
      return [[path, await tree.read(path)]];
    } catch {
      // not a member, or an unresponsive device: the other files are still useful
      return [];
    }
  }));
  return `${JSON.stringify(Object.fromEntries(texts.flat()))}\n`;
}
