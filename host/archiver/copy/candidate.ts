/**
 * A file that needs a copy, as it was when that was decided.
 */
import type { FileRecord, RecordId } from '../state/record.js';

export interface Candidate extends RecordId {
  ino: bigint;
  path: Buffer;
  size: number;
  dataSeq: bigint;
  mtimeNs: bigint;
  /** An unusable record of the same data, with which the new copy must agree. */
  earlier: FileRecord | null;
  /** The allocated size; 0 when the file is all hole. */
  dataBytes: number;
  copies: readonly string[];
  /** It has earlier records or a failure mark, which a new record makes obsolete. */
  hasLeftovers: boolean;
}
