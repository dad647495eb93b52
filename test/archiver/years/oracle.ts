/**
 * Does every version that was reported as copied, and is still within `keep`, come back from
 * `restore --at`? The oracle knows only what a user knows: what was written, and what commands
 * have reported. It has no exemptions.
 *
 * A version is within `keep` until that long after it was replaced or deleted. Each one is restored
 * just before the jump in time that lets it expire, and samples are restored after each event.
 */
import { MINUTE_MS } from '../../../host/archiver/tuning.js';
import { seeded } from '../../lib/core.js';
import { contentsOf, countBlocks } from '../sim_cluster.js';
import type { Via } from './product.js';
import { Product } from './product.js';
import type { Site } from './site.js';
import { Host, dateText } from './site.js';

/** `copy`, `run --once` and a clean stop write a catalogue part. A running agent does so later. */
export type Reporter = 'copy' | 'run --once' | 'a stopped agent' | 'a running agent';

interface Version {
  path: string;
  bytes: Buffer;
  reporter: Reporter;
  fromMs: number;
  /** Infinity while the path has these bytes. */
  untilMs: number;
  /** If not, the user takes the time for `--at` from `versions`. */
  isTimeKnown: boolean;
  /** Whether a command has reported it on several targets. */
  isRedundant: boolean;
}

export class Oracle {
  private versions: Version[] = [];
  private readonly current = new Map<string, Version>();
  /** The earliest time that `--at` must accept. It never goes back. */
  private horizonMs = 0;
  /** What the administrator intends; a mistake in the policy does not change it. */
  private keepMs: number;
  /** Separate from the site's, so that additional audits do not change a run. */
  private readonly below: (n: number) => number;

  constructor(private readonly site: Site) {
    this.keepMs = site.settings.keepMs;
    this.below = seeded(Math.imul(site.seed + 1, 0x85ebca6b));
  }

  /** If not, the loss of one target would be the loss of an only copy. */
  get isRedundant(): boolean {
    this.expire();
    return this.site.settings.copies.length > 1 && this.versions.every((v) => v.isRedundant);
  }

  setKeep(keepMs: number): void {
    this.expire();
    this.keepMs = keepMs;
  }

  /** Whether another report for this path would add nothing. */
  knows(path: string): boolean {
    const version = this.current.get(path);
    return version !== undefined && version.isTimeKnown &&
      (version.isRedundant || this.site.settings.copies.length < 2);
  }

  noteCopied(path: string, reporter: Reporter): void {
    const { site } = this;
    if (this.knows(path)) return;
    this.noteChanged(path);
    const version = { path, bytes: site.production.files.get(path) as Buffer, reporter,
      isTimeKnown: reporter !== 'a running agent',
      fromMs: site.nowMs, untilMs: Infinity, isRedundant: site.settings.copies.length > 1 };
    this.versions.push(version);
    this.current.set(path, version);
    site.count('versions reported');
  }

  noteChanged(path: string): void {
    const version = this.current.get(path);
    if (version !== undefined) version.untilMs = this.site.nowMs;
    this.current.delete(path);
  }

  /** The administrator has given up all versions under these names. */
  notePurged(paths: readonly string[]): void {
    this.versions = this.versions.filter(({ path }) => !paths.includes(path));
  }

  /** From now on the catalogue describes another volume. */
  noteNewVolume(): void {
    for (const path of [...this.current.keys()]) this.noteChanged(path);
  }

  /** The catalogue describes another volume for a while, but the users stay on this one. */
  noteInterimOwner(): void {
    for (const version of this.current.values()) version.isTimeKnown = false;
  }

  /** `status` shows several targets as complete, which includes the earlier versions. */
  noteFilled(): void {
    for (const version of this.versions) version.isRedundant = true;
  }

  auditAll(only?: Via): Promise<void> {
    this.expire();
    return this.audit(this.versions, only);
  }

  auditSample(): Promise<void> {
    this.expire();
    const start = this.below(this.versions.length + 1);
    return this.audit(this.versions.slice(start, start + 3));
  }

  /** The versions that expire within this time. */
  auditExpiring(withinMs: number): Promise<void> {
    this.expire();
    const limitMs = this.site.nowMs + withinMs - this.keepMs + MINUTE_MS;
    return this.audit(this.versions.filter(({ untilMs }) => untilMs <= limitMs));
  }

  /** Reads files in a copy of the volume, so that they stay released. A string is an error. */
  async read(host: Host, paths: readonly string[]): Promise<Map<string, Buffer | string>> {
    const copy = new Host(host.name, this.site.dump(host));
    copy.cloneId = host.cloneId;
    const isOffline = (path: string): boolean => {
      const node = copy.mount.lookup(path);
      return node !== undefined && countBlocks(node, 'offline') > 0;
    };
    const released = paths.filter(isOffline);
    this.site.count('released files read', released.length);
    const reasons = released.length > 0 ? await new Product(this.site, copy).stage(released) : null;
    return new Map(paths.map((path) => {
      const node = copy.mount.lookup(path);
      return [path, node === undefined ? 'no such file'
        : isOffline(path) ? reasons?.get(path) ?? 'still offline' : contentsOf(node)];
    }));
  }

  async checkFiles(host = this.site.production): Promise<void> {
    for (const [path, result] of await this.read(host, [...host.files.keys()])) {
      if (typeof result === 'string') {
        this.site.violate('file unreadable', `${path} on ${host.name}: ${result}`);
      } else if (host.files.get(path)?.equals(result) !== true) {
        this.site.violate('wrong bytes', `${path} on ${host.name} reads as ${describe(result)}`);
      }
    }
  }

  private anyWay(): Via {
    return this.below(2) === 0 ? 'volume' : 'policy';
  }

  private expire(): void {
    this.horizonMs = Math.max(this.horizonMs, this.site.nowMs - this.keepMs + MINUTE_MS);
    this.versions = this.versions.filter(({ untilMs }) => untilMs > this.horizonMs);
  }

  /** Versions that existed at the same time share one `restore`. */
  private async audit(versions: readonly Version[], only?: Via): Promise<void> {
    const product = new Product(this.site, this.site.production);
    let left = versions.filter(({ isTimeKnown }) => isTimeKnown);
    for (let last = left.at(-1); last !== undefined; last = left.at(-1)) {
      const [atMs, via] = [Math.max(last.fromMs, this.horizonMs), only ?? this.anyWay()];
      const group = left.filter((version) => version === last || version.untilMs > atMs);
      left = left.filter((version) => !group.includes(version));
      const { files, output } = await product.restore(group.map((v) => v.path), atMs, via);
      for (const version of group) {
        this.compare(version, files.get(version.path),
          `${commandText(via)} ${dateText(atMs)}`, output);
      }
    }
    for (const version of versions.filter(({ isTimeKnown }) => !isTimeKnown)) {
      await this.search(product, version, only ?? this.anyWay());
    }
  }

  /** Nothing has told the user the time of the part, so `versions` must list one. */
  private async search(product: Product, version: Version, via: Via): Promise<void> {
    const { path, bytes } = version;
    let [found, output] = [undefined as Buffer | undefined, "'versions' does not list it"];
    for (const atMs of (await product.versions(path, bytes.length, via)).reverse()) {
      const restored = await product.restore([path], atMs, via);
      [found, output] = [restored.files.get(path), restored.output];
      if (found?.equals(bytes) === true) break;
    }
    this.compare(version, found, commandText(via), output);
  }

  private compare(version: Version, found: Buffer | undefined, command: string, output: string):
  void {
    const { path, bytes, reporter, fromMs, untilMs } = version;
    this.site.count('versions restored');
    if (found?.equals(bytes) === true) return;
    this.site.violate('version lost', `${path} (${describe(bytes)}), copied by ${reporter} at ${
      dateText(fromMs)}${untilMs === Infinity ? '' : ` and current until ${dateText(untilMs)}`}: ${
      command} returns ${describe(found)} (${output})`);
  }
}

function commandText(via: Via): string {
  if (via === 'volume') return 'restore --at';
  return `restore --policy ${via === 'policy' ? '' : `(only ${via.name}) `}--at`;
}

export function describe(bytes: Buffer | undefined): string {
  return bytes === undefined ? 'nothing'
    : `${bytes.length} bytes ${JSON.stringify(bytes.toString('latin1', 0, 8))}`;
}
