/**
 * The rows of random access: one caller, and each file is used once. The cost is the daemon's, and
 * includes the lookup of the path and the last commit.
 */
import assert from 'node:assert/strict';
import { hash } from 'node:crypto';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { getText, setText } from './archive.js';
import { printCost, printRatio } from './report.js';
import type { Site } from './site.js';
import { FILE_BYTES } from './site.js';
import type { Settings } from './volumes.js';
import { volumeOf } from './volumes.js';

/** Calls before the first measurement, during which the daemon's code is compiled. */
const WARM_UP_CALLS = 500;
const VERIFIED_FILES = 20;

export async function mergeAll(site: Site): Promise<void> {
  const finish = (): Promise<void> => {
    // The server starts a merge at a commit.
    fs.utimesSync(site.mnt, new Date(), new Date());
    site.commit();
    return site.until('a merge', () => site.controlText('debug/volume').includes('finalized 0'));
  };
  // The trigger has no effect during a merge.
  await finish();
  const merges = (): string => site.controlText('counters/log_merge_complete');
  const before = merges();
  fs.writeFileSync(join(site.control, 'debug/trigger/log_merge_force_finalize_ours'), '1');
  await finish();
  await site.until('the forced merge', () => merges() !== before);
}

/** Random numbers below a limit, the same in every run. None is drawn twice. */
export class Draws {
  private readonly used = new Set<number>();
  private nr = 0;

  constructor(private readonly limit: number) {}

  take(count: number): number[] {
    const { used } = this;
    assert.ok(used.size + count <= this.limit, 'too many operations for a volume of this size');
    for (const size = used.size + count; used.size < size;) {
      used.add(hash('sha1', String(this.nr++), 'buffer').readUIntLE(0, 6) % this.limit);
    }
    return [...used].slice(-count);
  }
}

class Caller {
  private readonly draws: Draws;
  readonly count: number;

  constructor(private readonly site: Site, operations: number) {
    this.draws = new Draws(site.layout.files);
    this.count = Math.min(operations, site.layout.files / 10);
    this.warmUp(WARM_UP_CALLS);
  }

  warmUp(calls: number): void {
    for (const path of this.draw(calls)) fs.statSync(path);
  }

  /** @returns the CPU time in seconds */
  async measure(name: string, call: (path: string) => unknown,
    isDone: (path: string) => boolean | Promise<boolean> = () => true,
    paths = this.draw(this.count)): Promise<number> {
    const { site, count } = this;
    const cost = await site.measure(async () => {
      for (const path of paths) await call(path);
      site.commit();
    });
    for (const path of paths.slice(0, VERIFIED_FILES)) {
      assert.ok(await isDone(path), `${name} had no effect on ${path}`);
    }
    printCost(name, site.layout.files, cost, { count });
    return cost.cpuSec;
  }

  /** Forces a log merge of the changes of the last `phases` measurements. */
  async merge(name: string, phases: number): Promise<void> {
    const { site } = this;
    const cost = await site.measure(() => mergeAll(site));
    printCost(name, site.layout.files, cost, { count: phases * this.count });
  }

  private draw(count: number): string[] {
    return this.draws.take(count).map((nr) => this.site.file(nr));
  }
}

export async function stat(o: Settings): Promise<void> {
  for (const files of o.sizes) {
    const site = await volumeOf(o, 'plain', files);
    const measure = (name: string, program: string): Promise<number> => {
      site.program = program;
      return site.mounted(async () => {
        const caller = new Caller(site, o.operations);
        const call = (path: string): void => { assert.equal(fs.statSync(path).size, FILE_BYTES); };
        const coldSec = await caller.measure(name, call);

        caller.warmUp(2 * caller.count);
        await caller.measure(`${name}, warm`, call);
        return coldSec;
      });
    };
    const otherSec = o.against !== null && files === o.sizes.at(-1)
      ? await measure('random stat, other build', o.against) : null;
    const ownSec = await measure('random stat', o.program);
    if (otherSec === null) continue;
    printRatio('random stat: CPU time against the other build', ownSec / otherSec, 0.6);
  }
}

export async function random(o: Settings): Promise<void> {
  for (const files of o.sizes) {
    const site = await volumeOf(o, 'plain', files);
    await site.mounted(async () => {
      const caller = new Caller(site, o.operations);
      await caller.measure('random open and read',
        (path) => { assert.deepEqual(fs.readFileSync(path), Buffer.alloc(FILE_BYTES)); });
      await caller.measure('random chmod', (path) => { fs.chmodSync(path, 0o600); },
        (path) => (fs.statSync(path).mode & 0o777) === 0o600);
      await caller.merge('merge of chmod', 1);
      await caller.measure('random setxattr', (path) => setText(path, 'user.name', 'value'),
        async (path) => await getText(path, 'user.name') === 'value');
      await caller.measure('random unlink', fs.unlinkSync, (path) => !fs.existsSync(path));
      await caller.merge('merge of setxattr and unlink', 2);
      const dir = fs.mkdtempSync(join(site.mnt, 'new'));
      await caller.measure('create', (path) => { fs.closeSync(fs.openSync(path, 'wx')); },
        fs.existsSync, Array.from({ length: caller.count }, (_, nr) => join(dir, `f${nr}`)));
    });
    site.end();
  }
}
