/**
 * The daily work that all events are made of: applications change files, the manager runs, and
 * time passes. Every change and every report on the production volume goes to the oracle.
 */
import { dirname } from 'node:path';
import { DAY_MS, SECOND_MS } from '../../../host/archiver/tuning.js';
import { ScoutfsError } from '../../../host/observe/errors.js';
import { countBlocks } from '../sim_cluster.js';
import type { Reporter } from './oracle.js';
import { Oracle } from './oracle.js';
import { Product } from './product.js';
import type { Host, Settings, Site } from './site.js';

const FILES_MAX = 8;

/** @returns false if the command has refused */
export function accepted(command: Promise<unknown>): Promise<boolean> {
  return command.then(() => true, (e: unknown) => {
    if (!(e instanceof ScoutfsError) || e.code === 'ASSERT') throw e;
    return false;
  });
}

export class Routine {
  readonly oracle: Oracle;
  private readonly recent = new Set<string>();

  constructor(readonly site: Site) {
    this.oracle = new Oracle(site);
  }

  get product(): Product {
    return new Product(this.site, this.site.production);
  }

  /** The files with data. */
  get paths(): string[] {
    return [...this.site.production.files].filter(([, b]) => b.length > 0).map(([path]) => path);
  }

  /** Long enough for everything to expire that ever does. */
  get pastKeepMs(): number {
    return Math.min(this.site.settings.keepMs, 365 * DAY_MS) + 8 * DAY_MS;
  }

  newPath(): string {
    return this.site.unique(this.site.pick(['f', 'home/f', 'home/reports/f']));
  }

  /** Writes bytes that no other version has. Without an offset, the file is truncated first. */
  async write(path: string, offset?: number, length = 100 + this.site.below(9000)): Promise<void> {
    const { site, site: { production: { mount, files } } } = this;
    const bytes = Buffer.alloc(length, `${site.unique('<v')}>`);
    this.makeParents(path);
    if (files.has(path)) await (offset === undefined ? this.truncate(path, 0) : this.stage(path));
    await mount.write(path, bytes, offset);
    const [old, at] = [files.get(path) ?? Buffer.alloc(0), offset ?? 0];
    this.changed(`write ${path}`, path,
      Buffer.concat([old.subarray(0, at), bytes, old.subarray(at + length)]));
  }

  append(path: string, length?: number): Promise<void> {
    return this.write(path, this.site.production.files.get(path)?.length ?? 0, length);
  }

  remove(path: string): void {
    this.site.trace(`rm ${path}`);
    this.site.production.mount.unlink(path);
    this.site.production.files.delete(path);
    this.oracle.noteChanged(path);
  }

  /** Ends the current version of a file in one of the ways that applications do. */
  async change(path: string): Promise<void> {
    const { site, site: { production: { files } } } = this;
    const size = files.get(path)?.length ?? 0;
    const saveByRename = async (): Promise<void> => {
      await this.write(`${path}.tmp`);
      this.rename(`${path}.tmp`, path);
    };
    await site.pick<() => unknown>([
      () => this.write(path),
      () => this.write(path, 0, Math.max(size, 10)),
      () => this.append(path),
      () => this.truncate(path, site.pick([0, size >> 1])),
      () => { this.remove(path); },
      () => { this.remove(path); return this.write(path); },
      () => { this.rename(path, this.newPath()); },
      saveByRename,
      async () => { await saveByRename(); this.rename(path, this.newPath()); },
    ])();
  }

  /** A few changes. */
  async edit(): Promise<void> {
    const { site, site: { production: { files, mount } } } = this;
    // Changing the latest files again leaves containers that have only earlier versions.
    const latest = [...this.recent].filter((path) => files.has(path));
    this.recent.clear();
    if (latest.length > 0 && site.oneIn(2)) {
      for (const path of latest) await this.change(path);
      return;
    }
    for (let left = 1 + site.below(3); left > 0; left--) {
      if (files.size <= site.below(FILES_MAX)) await this.write(this.newPath());
      else if (files.size > FILES_MAX) this.remove(site.pick([...files.keys()]));
      else await this.change(site.pick([...files.keys()]));
    }
    if (site.oneIn(12) && mount.lookup('home/reports') !== undefined) {
      this.rename('home/reports', site.unique('home/old'));
    }
  }

  /** Runs `ls`, and believes it. */
  async report(reporter: Reporter, paths = this.paths): Promise<void> {
    const unknown = paths.filter((path) => !this.oracle.knows(path));
    if (unknown.length > 0 && this.site.settings.copies.length > 0) {
      for (const path of await this.product.copied(unknown)) this.oracle.noteCopied(path, reporter);
    }
    await this.site.clock.advance(SECOND_MS);
  }

  /** `run --once` @returns what was left undone */
  async run(): Promise<string[]> {
    const undone = await this.product.once();
    await this.report('run --once');
    return undone;
  }

  /** Runs the manager until every file is reported as copied. */
  async archive(): Promise<void> {
    const { site } = this;
    for (let runs = 1; ; runs++) {
      const undone = await this.run();
      const path = this.paths.find((each) => !this.oracle.knows(each));
      if (path === undefined || site.settings.copies.length === 0) return;
      if (runs === 4) {
        site.violate('no progress', `${path} has no copy after ${runs} runs: ${undone.join('; ')}`);
        return;
      }
      await this.wait(runs === 1 ? site.settings.afterMs + SECOND_MS : DAY_MS / 12);
    }
  }

  /** Changes files, archives them, and sometimes releases some. */
  async work(): Promise<void> {
    await this.edit();
    await this.archive();
    if (this.site.oneIn(2)) await this.release(this.paths.filter(() => this.site.oneIn(2)));
  }

  async release(paths = this.paths): Promise<void> {
    await accepted(this.product.release(paths));
    await this.site.clock.advance(SECOND_MS);
  }

  /** No agent may be running: its polling would take too much CPU time. */
  async wait(ms: number): Promise<void> {
    await this.oracle.auditExpiring(ms);
    await this.site.clock.advance(ms);
  }

  /** @throws if `policy` refuses */
  async setPolicy(change: Partial<Settings>, confirm = false): Promise<void> {
    const settings = { ...this.site.settings, ...change };
    await this.product.policy(settings, confirm);
    this.site.settings = settings;
  }

  async withAfter(afterMs: number, work: () => Promise<void>): Promise<void> {
    const before = this.site.settings.afterMs;
    if (afterMs !== before) await this.setPolicy({ afterMs });
    await work();
    if (afterMs !== before) await this.setPolicy({ afterMs: before });
  }

  /** The users move to another volume. */
  switchTo(host: Host): void {
    this.oracle.noteNewVolume();
    this.site.production = host;
  }

  private async truncate(path: string, size: number): Promise<void> {
    const { mount, files } = this.site.production;
    if (size > 0) await this.stage(path);
    await mount.truncate(path, size);
    this.changed(`truncate ${path}`, path, (files.get(path) as Buffer).subarray(0, size));
  }

  rename(from: string, to: string): void {
    const { mount, files } = this.site.production;
    this.site.trace(`mv ${from} ${to}`);
    this.makeParents(to);
    mount.rename(from, to);
    this.oracle.noteChanged(to);
    for (const [path, bytes] of [...files].filter(([each]) => `${each}/`.startsWith(`${from}/`))) {
      files.delete(path);
      files.set(to + path.slice(from.length), bytes);
      this.oracle.noteChanged(path);
    }
  }

  private changed(what: string, path: string, bytes: Buffer): void {
    const { mount, files, versionMin } = this.site.production;
    const node = mount.find(path);
    if (node.dataVersion < versionMin) node.dataVersion = versionMin;
    this.site.trace(`${what}: inode ${node.ino}, ${bytes.length} bytes`);
    files.set(path, bytes);
    this.recent.add(path);
    this.oracle.noteChanged(path);
  }

  private async stage(path: string): Promise<void> {
    const node = this.site.production.mount.find(path);
    if (countBlocks(node, 'offline') === 0) return;
    const reason = (await this.product.stage([path])).get(path);
    if (countBlocks(node, 'offline') > 0) throw new Error(`cannot stage ${path}: ${reason ?? ''}`);
  }

  private makeParents(path: string): void {
    const [{ mount }, parent] = [this.site.production, dirname(path)];
    if (mount.lookup(parent) !== undefined) return;
    this.makeParents(parent);
    mount.mkdir(parent);
  }
}
