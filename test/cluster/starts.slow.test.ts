/**
 * Members that start simultaneously on loaded machines: their threads stall for seconds, and their
 * devices are slow. No host is dead, so none may be fenced, and all must mount soon.
 *
 * Then all restart after a clean unmount, a power cut, or a crash of one that returns immediately.
 * With two slots a member may elect itself, so both could do so here. Source: quorum.md 1, 5, 6;
 * decision 16.
 */
import t from 'tap';
import { silentLog } from '../../host/observe/log.js';
import type { Log } from '../../host/observe/log.js';
import { asScoutfsError } from '../../host/observe/errors.js';
import { nightly } from '../lib/mounted.js';
import { seedRange } from '../lib/seeds.js';
import { SimMount, simVolume } from '../lib/simmount.js';
import type { SimVolume } from '../lib/simmount.js';
import { installMemoryPool, releaseMemories } from './memory.js';
import { ClusterWorld, NO_FAULTS } from './world.js';

const SEEDS = seedRange(nightly() ? 3000 : 24);
/** Dead leaders are waited for, fenced, and their clients reclaimed. */
const MOUNT_LIMIT_MS = 100_000;
/** Shorter than any patience with a leader. */
const HOLD_MAX_MS = 4000;

class Starts {
  readonly world: ClusterWorld;
  readonly fenced: string[] = [];
  private readonly mounts = new Map<number, SimMount>();
  private volume!: SimVolume;

  constructor(seed: number) {
    this.world = new ClusterWorld(seed);
    this.world.onFence = (host) => { this.fenced.push(`m${host} was well and fenced`); };
  }

  async run(): Promise<void> {
    const { world } = this;
    const slots = world.below(3) === 0 ? 3 : 2;
    this.volume = await simVolume(world, { slots });
    const absent = slots === 3 ? world.below(4) : 0;
    const members = [1, 2, 3].slice(0, slots).filter((nr) => nr !== absent);
    world.note(`${slots} slots, members ${members.join(' ')}`);
    world.rates = { ...NO_FAULTS, slowIo: world.below(3) * 10 };
    await this.startAll(members);
    switch (world.below(4)) {
      case 0:
        world.note('all unmount');
        await world.run(Promise.all(members.map(async (nr) => {
          await this.mounts.get(nr)?.unmount();
        })));
        break;
      case 1:
        world.note('power cut');
        world.powerCut();
        break;
      default: {
        const nr = members[world.below(members.length)] ?? 1;
        world.note(`m${nr} is killed`);
        await this.kill(nr);
        await world.clock.advance(world.below(3) * 100);
      }
    }
    await this.startAll(members);
  }

  /** A process keeps its slot's port until its writes have ended (decision 22). */
  private async kill(nr: number): Promise<void> {
    const mount = this.mounts.get(nr);
    if (mount === undefined) return;
    mount.crash();
    this.world.died(mount.rid);
    while (this.world.stillWriting(mount.rid)) await this.world.clock.advance(1);
  }

  /** Starts those that do not run, at about the same time. */
  private async startAll(members: readonly number[]): Promise<void> {
    const { world } = this;
    const apartMs = [1, 50, 600][world.below(3)] ?? 1;
    const started = members.map(async (nr) => {
      if (this.mounts.get(nr)?.process.alive() === true) return;
      await world.clock.sleep(world.below(apartMs));
      this.holdUp(nr);
      const mount = await SimMount.start(world.host(nr), this.volume, { log: this.log(nr) });
      world.note(`m${nr} is mounted`);
      this.mounts.set(nr, mount);
    });
    await world.clock.until(Promise.all(started), MOUNT_LIMIT_MS);
  }

  /** Its threads stand still now and then while it starts. */
  private holdUp(nr: number): void {
    const { world } = this;
    for (let n = world.below(4); n > 0; n--) {
      const atMs = world.below(1500);
      const ms = world.below(world.below(3) === 0 ? HOLD_MAX_MS : 800);
      world.clock.after(atMs, () => {
        world.note(`m${nr} stands still for ${ms} ms`);
        for (const p of world.host(nr).processes) {
          const gate = world.gateOf(p);
          gate.close();
          world.clock.after(ms, () => { gate.open(); });
        }
      });
    }
  }

  private log(nr: number): Log {
    const note = (text: string): void => { this.world.note(`m${nr}: ${text}`); };
    const log: Log = {
      ...silentLog, error: note, warn: note, info: note, level: 'info',
      enabled: (l) => l !== 'debug' && l !== 'trace', withPrefix: () => log,
    };
    return log;
  }
}

t.test('a starting member is never fenced', { timeout: 3_600_000 }, async (t) => {
  installMemoryPool();
  for (const seed of SEEDS) {
    const starts = new Starts(seed);
    const wrong = await starts.run().then(() => [], (e: unknown) => [asScoutfsError(e).message]);
    const found = [...starts.fenced, ...wrong];
    if (found.length > 0) {
      t.fail(`seed ${seed}`, { found, trace: starts.world.notes.slice(-60) });
      if (process.env['SCOUTFS_SEED'] !== undefined) break;
    }
    releaseMemories();
  }
  t.pass(`${SEEDS.length} seeds`);
});
