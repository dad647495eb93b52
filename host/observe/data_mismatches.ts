/**
 * The control file `data_mismatches`: the files whose online data differs from their record.
 *
 * A line is `INO RECORD OFFSET SECONDS`, with the record's xattr, and the start and the time of the
 * latest mismatch. It is out of date once the file is no longer checked against that record.
 */
export const DATA_MISMATCHES_FILE = 'data_mismatches';
/** The code of the EIO. It is logged once for each file, not for each request. */
export const DATA_MISMATCH = 'DATA_MISMATCH';
/** Replaces RECORD when the whole file is released. */
export const RELEASED = '-';

export interface DataMismatch {
  ino: number;
  record: string;
  offset: number;
  /** Since 1970. */
  atSec: number;
}

export function dataMismatchesText(files: readonly DataMismatch[]): string {
  return files.map((f) => `${f.ino} ${f.record} ${f.offset} ${f.atSec}\n`).join('');
}

export function parseDataMismatches(text: string): DataMismatch[] {
  const lines = [...text.matchAll(/^(\d+) (\S+) (\d+) (\d+)$/gm)];
  return lines.map(([, ino, record = '', offset, atSec]) =>
    ({ ino: Number(ino), record, offset: Number(offset), atSec: Number(atSec) }));
}
