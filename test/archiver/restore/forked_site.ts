/**
 * Builds an archive with two timelines whose part and inode numbers overlap, with the product's own
 * agent and recovery commands. It records what it has written, as the oracle for the readers.
 *
 *   shared      1 - 2 - 3
 *   abandoned            \- 4 - 5 - 6      on a target that is away during the recovery
 *   current               \- 4 - 5 ...     of a rebuilt volume or a loaded dump
 */
import assert from 'node:assert/strict';
import { parsePartKey } from '../../../host/archiver/catalogue/part.js';
import { ON_DEMAND, Scene, TWO } from '../scene.js';
import type { SimMount } from '../sim_cluster.js';
import { loadDump } from '../sim_tree.js';
import { archive, discard, put, rebuildIn, takeover } from './site.js';

export const PATHS = ['a', 'b', 'd/a', 'd/b', 'e/a', 'e/b'];
const ACTIONS = ['delete', 'delete', 'rename', 'rename', 'chmod', 'overwrite', 'replace'] as const;

export interface Version {
  /** No two versions have the same text, or the same length. */
  text: string;
  /** The same for all versions of one file, until it is deleted or replaced. */
  fileId: number;
  ino: number;
  isPrivate: boolean;
}

/** The files at one time. */
export interface Moment {
  atMs: number;
  files: ReadonlyMap<string, Version>;
}

export type Recovered = 'rebuild' | 'dump';

type Hook = (site: ForkedSite) => Promise<unknown>;

/** Further changes at the start or the end of a history. `ForkedSite` does not record them. */
export interface Hooks {
  /** Each history gets only one moment of seeded changes. */
  isShort?: boolean;
  beforeFork?: Hook;
  afterFork?: Hook;
  beforeRecovery?: Hook;
  afterRecovery?: Hook;
  beforeReturn?: Hook;
}

export class ForkedSite {
  readonly shared: Moment[] = [];
  readonly abandoned: Moment[] = [];
  readonly current: Moment[] = [];
  mount: SimMount;
  private files = new Map<string, Omit<Version, 'ino'>>();
  private versionCount = 0;

  private constructor(readonly s: Scene, readonly recovered: Recovered,
    private readonly below: (n: number) => number) {
    this.mount = s.mount;
  }

  /** Ends when the target has returned, and the volume has not yet looked at its parts. */
  static async build(recovered: Recovered, below: (n: number) => number,
    hooks: Hooks = {}): Promise<ForkedSite> {
    const s = await Scene.start(`${TWO}${ON_DEMAND}keep: 30d\n`);
    const site = new ForkedSite(s, recovered, below);
    for (const dir of ['d', 'e']) site.mount.mkdir(dir);
    const moments = (count: number): number => (hooks.isShort === true ? 1 : count);
    await site.work(site.shared, moments(2));
    await hooks.beforeFork?.(site);

    s.cluster.commitAll();
    const dump = s.cluster.clone();
    const sharedFiles = new Map(site.files);
    const sharedKeys = new Set([...s.near.objects.keys(), ...s.far.objects.keys()]);
    await hooks.afterFork?.(site);
    await site.work(site.abandoned, moments(4 + below(4)));
    await hooks.beforeRecovery?.(site);

    const away = [...s.near.objects].filter(([key]) => !sharedKeys.has(key));
    for (const { objects } of [s.near, s.far]) {
      for (const key of objects.keys()) if (!sharedKeys.has(key)) objects.delete(key);
    }

    site.files = sharedFiles;
    site.mount = recovered === 'dump' ? loadDump(dump).mount() : (await rebuildIn(s)).mount;
    await takeover(s, site.mount.volume(), true);
    await hooks.afterRecovery?.(site);
    // A dump continues its chain, so it writes no part until a file changes.
    if (recovered === 'rebuild') await site.record(site.current);
    await site.work(site.current, moments(2 + below(3)));
    await hooks.beforeReturn?.(site);

    for (const [key, object] of away) s.near.objects.set(key, object);
    const numbers = [...s.near.objects.keys()].flatMap((key) => parsePartKey(key)?.number ?? []);
    assert(new Set(numbers).size < numbers.length, 'the part numbers overlap');
    return site;
  }

  /** Oldest first. */
  get moments(): Moment[] {
    return [...this.shared, ...this.abandoned, ...this.current];
  }

  exists(path: string): boolean {
    return this.files.has(path);
  }

  /** The texts that a path has had, oldest first. */
  textsOf(path: string): string[] {
    return [...new Set(this.moments.flatMap(({ files }) => files.get(path)?.text ?? []))];
  }

  /** What an administrator does after the target has returned. Then users continue. */
  async discardAbandoned(): Promise<void> {
    await takeover(this.s, this.mount.volume(), true);
    await discard(this.s, this.mount);
    await this.record(this.current);
    await this.work(this.current, this.below(2));
  }

  private async work(moments: Moment[], count: number): Promise<void> {
    for (let i = 0; i < count; i++) {
      const first = this.below(PATHS.length);
      for (const step of [0, 1, 3]) await this.change(PATHS[(first + step) % PATHS.length] ?? '');
      await this.record(moments);
    }
  }

  private async record(moments: Moment[]): Promise<void> {
    const files = new Map([...this.files].map(([path, version]) =>
      [path, { ino: Number(this.mount.find(path).ino), ...version }]));
    moments.push({ atMs: await archive(this.s, this.mount), files });
  }

  private async change(path: string): Promise<void> {
    const { files, mount } = this;
    const before = files.get(path);
    if (before === undefined) {
      await this.write(path);
      return;
    }

    const action = ACTIONS[this.below(ACTIONS.length)];
    if (action === 'rename') {
      const others = PATHS.filter((other) => other !== path);
      const to = others[this.below(others.length)] ?? '';
      mount.rename(path, to);
      files.delete(path);
      files.set(to, before);
    } else if (action === 'chmod') {
      mount.dirty(mount.find(path).ino).mode = 0o100600;
      files.set(path, { ...before, isPrivate: true });
    } else if (action === 'overwrite') {
      await this.write(path);
    } else {
      mount.unlink(path);
      files.delete(path);
      if (action === 'replace') await this.write(path);
    }
  }

  private async write(path: string): Promise<void> {
    const nr = ++this.versionCount;
    const text = `<version ${nr}>`.padEnd(20 + nr, '.');
    // Files with one crtime can swap their inode numbers in a rebuild, which denies users both.
    await this.s.clock.advance(1);
    await put(this.mount, { [path]: text });
    this.files.set(path, { fileId: nr, isPrivate: false, ...this.files.get(path), text });
  }
}
