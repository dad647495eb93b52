/**
 * The head record of a dump: the volume's identity and state, and the requirements for loading it.
 *
 * A dump is untrusted input, so the head is validated before use. Spec: dump.md 2.
 */
import { DUMP_VERSION } from './records.js';

export interface DumpHead {
  dumpVersion: number;
  /** The program that wrote it. */
  program: string;
  /** Hexadecimal, as `scoutfs mkfs` shows it. */
  fsid: string;
  uuid: string;
  formatVersion: number;
  totalMetaBlocks: number;
  totalDataBlocks: number;
  /** Large metadata blocks in the dump. */
  blocks: number;
  /** Data blocks mapped by files; the dump does not contain them. */
  mappedDataBlocks: number;
  /** Names and values of xattrs are replaced. */
  anonymous: boolean;
  /** Clients recorded as mounted at dump time, whether live or crashed. */
  mountedClients: number;
  /** Set if the volume had the sync log on. The dumped super block never has. */
  sync_log?: boolean;
  /** Set if sync logs may have had records, which no dump has. */
  lacks_fsyncs?: boolean;
  /** False after `--no-check`. */
  checked: boolean;
  /** The first findings of `scoutfs check`, and their total number. */
  findings: string[];
  findingsNr: number;
}

const NUMBERS = ['formatVersion', 'totalMetaBlocks', 'totalDataBlocks', 'blocks',
  'mappedDataBlocks', 'mountedClients', 'findingsNr'] as const;
const TEXTS = ['program', 'fsid', 'uuid'] as const;

export function encodeHead(head: DumpHead): Uint8Array {
  return Buffer.from(JSON.stringify(head));
}

/** @returns the head, or an error message */
export function decodeHead(bytes: Uint8Array): DumpHead | string {
  let value: unknown;
  try {
    value = JSON.parse(Buffer.from(bytes).toString());
  } catch {
    return 'its head is not JSON';
  }
  if (typeof value !== 'object' || value === null) return 'its head is not an object';
  const head = value as { [K in keyof DumpHead]?: unknown };
  if (typeof head.dumpVersion !== 'number') return 'its head has no version';
  if (head.dumpVersion > DUMP_VERSION) {
    return `it was written by a newer program (${String(head.program)}, dump version ` +
      `${head.dumpVersion}; this one supports ${DUMP_VERSION}): load it with that program`;
  }
  for (const name of NUMBERS) {
    const n = head[name];
    if (typeof n !== 'number' || !Number.isSafeInteger(n) || n < 0) return `its head lacks ${name}`;
  }
  for (const name of TEXTS) if (typeof head[name] !== 'string') return `its head lacks ${name}`;
  const { findings } = head;
  if (!Array.isArray(findings) || findings.some((f) => typeof f !== 'string')) {
    return 'its head lacks findings';
  }
  return {
    ...head, anonymous: head.anonymous === true, checked: head.checked !== false,
  } as DumpHead;
}
