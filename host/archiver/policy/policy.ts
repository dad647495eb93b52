/**
 * The archive policy: targets, the rules that assign files to them, and timing.
 *
 * A Policy is plain JSON, so that it can be stored in the volume. `null` stands for "never".
 * It names the files that hold keys, never the keys. policy/parser.ts makes one from YAML.
 *
 * Invariants
 *   - the last rule has no condition, so every file has a rule
 *   - every name in `copies` is the name of a target, and appears once in its rule
 *   - 0 <= release.low <= release.high <= 1
 */
import { assert } from '../../observe/errors.js';
import type { DumpsSpec } from './dumps.js';
import { composedOf, globMatcher } from './glob.js';
import type { ThawSpec } from './thaw.js';
import type { Users } from './users.js';

export interface Encryption {
  /** Public keys, `age1...`, for which new objects are encrypted. */
  recipients: string[];
  /** Former recipients, whose holders wrote parts of the catalogue. */
  trusted: string[];
  /** Absolute path of the file with this node's private keys. */
  identity: string;
}

/** The optional fields are absent without their key, so that the policy's id is stable. */
interface CommonSpec {
  /** Letters, digits, `_` and `-`, at most 32: safe in xattr names and metric labels. */
  name: string;
  /** The most transfers that the agent runs against this target at a time. */
  parallel: number;
  /** False for `repack: never`. */
  repack: boolean;
  /** The interval in which every copy is verified once. */
  verifyMs: number | null;
  /** The fraction of the copies that is read per interval; by default all. */
  verifySample?: number;
  /** What makes a new object a copy: its read-back, or a receipt (the default if it is cold). */
  confirm?: 'read' | 'checksum';
  /** The fraction of new objects that is read back despite a receipt; by default none. */
  confirmSample?: number;
  compress?: 'gzip';
  encrypt?: Encryption;
  /** A medium that is slow to position, such as tape. Only for a command target. */
  sequential?: true;
  /** Bytes per second for each process, uploads and downloads together. */
  limit?: number;
  /** Only for an S3 target. */
  thaw?: ThawSpec;
  /** Null for `dumps: never`. */
  dumps?: DumpsSpec | null;
}

export interface FolderSpec extends CommonSpec {
  kind: 'folder';
  /** Absolute. */
  folder: string;
}

/** GLACIER_IR and the infrequent-access classes can be read at once. */
export const COLD_CLASSES: ReadonlySet<string> = new Set(['GLACIER', 'DEEP_ARCHIVE']);

export interface ObjectLock {
  /** A needed object is always locked for at least this long. */
  periodMs: number;
  mode: 'COMPLIANCE' | 'GOVERNANCE';
  /** Catalogue objects that the server has stored in this period count as absent. */
  ignored?: { fromMs: number; toMs: number };
}

export interface S3Spec extends CommonSpec {
  kind: 's3';
  /** Without credentials, query or trailing slash. */
  url: string;
  /** Whether the bucket is the first component of the URL's path, or part of its host name. */
  addressing: 'path' | 'virtual';
  region: string;
  /** The origin of an HTTP proxy. */
  proxy?: string;
  /** Absolute path of the certificates that are trusted in place of the default ones. */
  ca?: string;
  /** Absolute path of the file with the access keys. */
  keys: string;
  /** A section of that file. */
  profile?: string;
  /** Server-side encryption: the value of its header, and a KMS key. */
  sse?: { type: string; key?: string };
  lock?: ObjectLock;
  /** Null for the bucket's default. */
  storageClass: string | null;
  /** The longest time that a request may make no progress. */
  timeoutMs: number;
}

export interface CommandSpec extends CommonSpec {
  kind: 'command';
  /** Absolute path of the program. */
  command: string;
  /** The longest time that the program may make no progress. */
  timeoutMs: number;
}

export type TargetSpec = FolderSpec | S3Spec | CommandSpec;

/** Marks the rule of a policy without `rules`. JSON omits it, so that the policy's id is stable. */
export const IS_DEFAULT_RULE = Symbol('default rule');

/** A file must meet every condition that is present. A list is met by any of its entries. */
export interface Rule {
  /** Glob patterns for the whole path, relative to the root of the volume. */
  match?: string[];
  /** Bytes, exclusive. */
  larger?: number;
  smaller?: number;
  uid?: number[];
  gid?: number[];
  /** Decimal, because project ids have 64 bits. */
  project?: string[];
  /** Target names, in the order in which stage tries them. Empty: never copied or released. */
  copies: string[];
  /** False for `release: never`. */
  release: boolean;
  /** Replaces the policy's. Absent without the key. Read it with `delays.ts`. */
  afterMs?: number;
  /** Nobody has chosen the order of its `copies`. */
  [IS_DEFAULT_RULE]?: true;
}

/** The periodic comparison of online data with the SHA-256 in its record. */
export interface VerifyOnline {
  /** The interval in which every online file is read once. */
  everyMs: number | null;
  /** The limit for each agent. Above 0. */
  bytesPerSec: number;
}

export interface Policy {
  targets: TargetSpec[];
  rules: Rule[];
  /** A file is copied when it has been unchanged for this long. */
  afterMs: number;
  /** Absent without the key, so that the policy's id is stable. Read it with `maxDelayMsOf`. */
  maxDelayMs?: number | null;
  release: {
    /** Watermarks as fractions of the data device. */
    high: number;
    low: number;
    /** A file that was used more recently than this is not released. */
    stayMs: number;
    /** A file that was unused for this long is released at any fill level. */
    idleMs: number | null;
    /** Absent without the key, so that the policy's id is stable. See `spaceWaitMsOf`. */
    waitMs?: number | null;
  };
  /** How long old versions and removed files can be restored. */
  keepMs: number | null;
  /** The agents maintain the quota totals. Absent when off, so that the policy's id is stable. */
  quotas?: true;
  /** Absent without the key, so that the policy's id is stable. Read it with `verifyOnlineOf`. */
  verifyOnline?: VerifyOnline;
  /** The interval of the periodic rescan. Absent without the key. */
  rescanMs?: number;
  /** Absent without the key. Read it with `usersOf`. */
  users?: Users | null;
  /**
   * What a read of offline data stages: the whole file, or the range with its read-ahead. Absent
   * without the key, which means `whole`, so that the policy's id is stable.
   */
  recall?: 'whole' | 'range';
}

/** How long writers wait for space while a target is failing; null for no limit. */
export function spaceWaitMsOf({ release: { waitMs = 300_000 } }: Pick<Policy, 'release'>):
number | null {
  return waitMs;
}

/** A file that keeps changing is copied this long after its first change; null for never. */
export function maxDelayMsOf({ afterMs, maxDelayMs = Math.max(afterMs, 86_400_000) }: Policy):
number | null {
  return maxDelayMs;
}

export function verifyOnlineOf(policy: Pick<Policy, 'verifyOnline'>): VerifyOnline {
  return policy.verifyOnline ?? { everyMs: 90 * 86_400_000, bytesPerSec: 32 << 20 };
}

/** The file attributes that rules match on. */
export interface FileFacts {
  /** Every name of the file as raw bytes, relative to the root of the volume: no leading slash. */
  paths: readonly Uint8Array[];
  size: number | bigint;
  uid: number;
  gid: number;
  project: number | bigint;
}

/** Never modified: the files of one rule share it. */
export interface Placement {
  /** Indexes into `policy.rules`, ascending: the first matching rule of each name. */
  rules: number[];
  /** All targets that any of these rules requires. */
  copies: string[];
  /** False when there are no copies, or when any of these rules has `release: never`. */
  release: boolean;
}

function compileRule(rule: Rule): (path: string, composed: string, file: FileFacts) => boolean {
  const globs = rule.match?.map(globMatcher);
  return (path, composed, file) =>
    (rule.larger === undefined || file.size > rule.larger) &&
    (rule.smaller === undefined || file.size < rule.smaller) &&
    (rule.uid?.includes(file.uid) ?? true) &&
    (rule.gid?.includes(file.gid) ?? true) &&
    (rule.project?.includes(String(file.project)) ?? true) &&
    (globs?.some((matches) => matches(path, composed)) ?? true);
}

/**
 * Compiles the rules once. Paths are matched as UTF-8; a byte that is not valid UTF-8 is matched
 * by wildcards like any other character.
 */
export function compileRules(policy: Policy): (file: FileFacts) => Placement {
  const tests = policy.rules.map(compileRule);
  const ruleOf = (bytes: Uint8Array, file: FileFacts): number => {
    const path = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length).toString();
    const composed = composedOf(path);
    return tests.findIndex((matches) => matches(path, composed, file));
  };
  const placementOf = (indexes: ReadonlySet<number>): Placement => {
    assert(!indexes.has(-1), 'the last rule matches every file');
    const rules = policy.rules.filter((_, i) => indexes.has(i));
    const copies = [...new Set(rules.flatMap((rule) => rule.copies))];
    return { rules: [...indexes].sort((a, b) => a - b), copies,
      release: copies.length > 0 && rules.every((rule) => rule.release) };
  };

  const shared = policy.rules.map((_, i) => placementOf(new Set([i])));
  return (file) => {
    const indexes = file.paths.map((bytes) => ruleOf(bytes, file));
    return (indexes.length === 1 ? shared[indexes[0] as number] : null)
      ?? placementOf(new Set(indexes));
  };
}

/**
 * The names of all targets, in the order in which a container is read from them: as its rule lists
 * them, and else directories first, because other targets tend to be slower and may be billed.
 */
export function recallOrder({ rules, targets }: Policy, wants: readonly string[]): string[] {
  // A container does not know its rule, but rules with the same targets rarely differ in order.
  const rule = rules.find(({ copies, [IS_DEFAULT_RULE]: isDefault }) => isDefault !== true &&
    copies.length === wants.length && copies.every((name) => wants.includes(name)));
  const directories = targets.filter(({ kind }) => kind === 'folder');
  return [...rule?.copies ?? [], ...[...directories, ...targets].map(({ name }) => name)];
}

export function locationOf(spec: TargetSpec): string {
  if (spec.kind === 'folder') return spec.folder;
  return spec.kind === 's3' ? spec.url : spec.command;
}

/** The names of the targets of `policy` whose locations `other` lacks. */
export function targetsOnlyIn(policy: Policy, other: Policy): string[] {
  const known = new Set(other.targets.map(locationOf));
  return policy.targets.filter((spec) => !known.has(locationOf(spec))).map(({ name }) => name);
}

/** The names of the targets that `next` drops, moves or renames. Ledgers refer to them by name. */
export function targetsLeaving(policy: Policy, next: Policy): string[] {
  const locations = new Map(next.targets.map((spec) => [spec.name, locationOf(spec)]));
  return policy.targets.filter((spec) => locations.get(spec.name) !== locationOf(spec))
    .map(({ name }) => name);
}
