/**
 * The options of the tree writer: what happens to existing entries, its callbacks, and the
 * directories that those receive.
 *
 * Invariant: the writer gets file contents only from `fill` and `batch`, and reads no copy itself.
 */
import type { InodeLine } from '../catalogue/line.js';
import type { SpillMap } from '../spill/spill_map.js';
import type { Segment } from '../state/record.js';
import type { Volume } from '../volume/volume.js';
import type { BatchFiles } from './batch_files.js';
import type { Holdings } from './holdings.js';
import type { Refusals } from './refusals.js';
import type { Place, Problem, Report } from './report.js';
import type { TreeDirectory, TreeFile } from './tree.js';
import type { Leaf } from './versions.js';

/** What happens to the entries that exist. */
export interface TreeRules {
  /** `always` also replaces equal files, whose blocks or metadata are in doubt. */
  overwrite: boolean | 'always';
  /** A file in a version without a copy is replaced even if the catalogue has that very version. */
  revertsUncopied?: boolean;
  /** The tree stands for the archived one: it gets ctime and crtime, and existing entries too. */
  isReplica?: boolean;
  /** New files replace the very inodes that a repair has removed, so they get crtime and ctime. */
  isRepair?: boolean;
  /** That of the tree. A replica and a repair need it for the pins. */
  volume?: Volume | undefined;
  /** The new directories above a cold file stay unfinished, as after an interruption. */
  awaitsThaw?: boolean;
  /** Explains and counts what retention or a quota refuses. */
  refusals?: Refusals;
  /** The entries get their archived paths in the volume. */
  isInPlace?: boolean;
  /** The caller, unless that is root. It owns all new entries, and can correct only its own. */
  userUid?: number;
  /** The stored pieces of a segment, with which a partly online file is compared. */
  piecesOf?: (segment: Segment) => Promise<Segment[]>;
  /** Runs before an entry is replaced. @returns false to leave it @throws Problem */
  mayReplace?(old: TreeFile, leaf: Leaf, place: Place): Promise<boolean>;
  /** Gets each name that has an older version, or is new in a directory that existed. */
  onOtherState?(leaf: Leaf, place: Place, oldMtime: bigint | undefined): Promise<void>;
  /** Whether an entry counts as different, whatever its contents. */
  isOutdated?(old: TreeFile, leaf: Leaf): Promise<boolean>;
  /**
   * Why a user must not create, replace or correct an entry at its archived path.
   * @param isKept `old` only gets the attributes
   */
  whyNotInPlace?(inode: InodeLine, parent: TreeDirectory, old: TreeFile | null, isKept: boolean):
  Promise<Problem | null>;
}

export const isRecovery = (o: TreeRules): boolean => o.isReplica === true || o.isRepair === true;

export interface TreeOptions extends TreeRules {
  report: Report;
  holdings: Holdings;
  /** How many entries may use single calls at a time. */
  parallel: number;
  batch?: BatchFiles;
  /** By `Leaf.id`. */
  sources: SpillMap<LinkSource>;
  /**
   * Gives an empty, unnamed file its contents.
   * @returns whether it is released @throws Problem; FillAgain
   */
  fill: (file: TreeFile, leaf: Leaf, place: Place, isRetry: boolean) => Promise<boolean>;
  progress(leaf?: Leaf): void;
  /** Takes over a file that has to be written. @returns whether `createDeferred` will follow */
  deferFile?(level: ClosedLevel, leaf: Leaf, place: Place): Promise<boolean>;
  /** Takes over a directory above such a file, for `finishDeferred`. */
  deferDirectory(level: ClosedLevel, inode: InodeLine): Promise<void>;
}

export type Fill = TreeOptions['fill'];

/** Discards the file, and asks for one more call of `fill` with a new one. */
export class FillAgain extends Error {}

/** A directory whose entries are being created. */
export interface Level {
  directory: TreeDirectory;
  /** Null on another file system than that of the top. */
  ino: bigint | null;
  place: Place | null;
  /** It gets the attributes of its line when its entries are complete. */
  isOurs: boolean;
  /**
   * It is new, but lacks the mode or owner that it was created with, as on exFAT. Another user may
   * also have replaced it, so it gets only its times.
   */
  isModeless: boolean;
  /** It existed, so new entries may inherit an ACL. */
  existed: boolean;
  /** What new entries inherit; null if unknown. */
  project: bigint | null;
  parent: Level | null;
  /** The entries in progress, including directories that the walk has left. */
  pending: Set<Promise<void>>;
  /** Device and inode number. */
  identity: string;
  /** A file below it is created after the walk. */
  hasDeferred?: true;
  /** Replaces that of the options. */
  fill?: Fill | undefined;
}

/** What is needed to open a level again. */
export interface ClosedLevel
  extends Pick<Level, 'identity' | 'isOurs' | 'isModeless' | 'existed' | 'project'> {
  names: Buffer[];
}

/** The first name of an inode that has several. */
export interface LinkSource {
  /** With one character per byte. */
  names: string[];
  ino: string;
  /** See `Likeness` in `existing_entry.ts`. */
  isNewest: boolean;
}
