/**
 * Warns when the directory of `dump-metadata --online --keep` is too small for its dumps, and
 * when the last `--upload` has failed.
 *
 * Only the command knows the directory, which may be on a server that hangs. So each run leaves
 * its figures in the records of this host's mounts, and `doctor` reads only those.
 */
import { join } from 'node:path';
import { recordOf } from '../../env/os/rundir.js';
import { bytesText } from '../../util/text.js';
import type { Check, Facts, Finding, MountFacts } from './finding.js';
import { asCause, following, ofTarget, problem, warning } from './finding.js';

export interface DumpSpace {
  dir: string;
  keep: number;
  /** The size of the last dump; null if it failed for lack of space. */
  dumpBytes: number | null;
  /** The free space, and that of the dumps which later ones replace. */
  roomBytes: number;
}

/** By file name. Every user can read them, so they have no error messages. */
export interface DumpRecords {
  dump_space: DumpSpace;
  /** `failed` has the names of targets; null if the archive could not be opened. */
  dump_upload: { device: string; failed: string[] | null };
}

export const dumpRecordPath = (ident: string, name: keyof DumpRecords): string =>
  join(recordOf(ident), name);

export const hasUploadRecord = ({ system }: Facts, { mount }: MountFacts): boolean =>
  system.exists(dumpRecordPath(mount.ident, 'dump_upload'));

/** Each record once, with the mounts that have it. */
function recorded<K extends keyof DumpRecords>(f: Facts, name: K):
{ record: DumpRecords[K]; dirs: string[] }[] {
  const dirsByText = new Map<string, string[]>();
  for (const { mount } of f.mounts) {
    const text = f.system.read(dumpRecordPath(mount.ident, name));
    dirsByText.set(text, [...dirsByText.get(text) ?? [], mount.mountPoint]);
  }

  return [...dirsByText].flatMap(([text, dirs]) => {
    try {
      return [{ record: JSON.parse(text) as DumpRecords[K], dirs }];
    } catch {
      return [];
    }
  });
}

function shortage({ dir, keep, dumpBytes, roomBytes }: DumpSpace): Finding[] {
  const advice = 'free space there, or write the dumps to a larger file system';
  if (dumpBytes === null) {
    return [problem('full', dir, 'the last metadata dump did not fit', advice)];
  }
  // A new dump is complete before the oldest one is removed.
  const neededBytes = (keep + 1) * dumpBytes;
  if (neededBytes <= roomBytes) return [];
  const text = `metadata dumps will not fit: --keep ${keep} needs ${bytesText(neededBytes)}, but ` +
    `${bytesText(roomBytes)} were available at the last dump`;
  return [roomBytes < 2 * dumpBytes ? warning('too_small', dir, `${text}; the next one will fail`,
    advice)
    : warning('too_small', dir, `${text}; the oldest are removed early`,
      `reduce --keep, ${advice}`)];
}

function failedUploads({ device, failed }: DumpRecords['dump_upload']): Finding[] {
  const failure = (where: string): Finding =>
    asCause(warning('not_uploaded', device, `the last metadata dump was not uploaded to ${where}`,
      "see the output of the dump; for the timer, run 'journalctl -t scoutfs-dump'"));
  if (failed == null) return [failure('any target')];

  return failed.map((name) =>
    following(['archive targets'], ofTarget(name, failure(`target ${name}`))));
}

function findingsOf<K extends keyof DumpRecords>(f: Facts, name: K,
  find: (record: DumpRecords[K]) => Finding[]): Finding[] {
  return recorded(f, name).flatMap(({ record, dirs }) =>
    find(record).map((finding) => ({ ...finding, mount_points: dirs })));
}

export const DUMP_CHECK: Check = {
  name: 'dumps',
  okText: (f) => recorded(f, 'dump_space').length > 0
    ? 'the metadata dumps fit into their directory' : '',
  find: (f) => [...findingsOf(f, 'dump_space', shortage),
    ...findingsOf(f, 'dump_upload', failedUploads)],
};
