/**
 * Changes archived files, cuts the power at every write and flush, and reads what is left.
 *
 * No device corrupts anything here, so the data is good. After every recovery:
 *   - no read fails
 *   - a file whose version has a record has that record's SHA-256. The test computes it, because
 *     the mount leaves some reads unchecked
 */
import { hash } from 'node:crypto';
import { ROOT_INO } from '../../../host/core/constants.js';
import { installMemoryPool, releaseMemories } from '../../cluster/memory.js';
import type { SimVolume, SimVolumeOptions } from '../../lib/simmount.js';
import { SimMount, simVolume } from '../../lib/simmount.js';
import { SimWorld } from '../../lib/simworld.js';
import type { Cut } from '../cuts.js';
import { takeCuts } from '../cuts.js';
import { BLOCK } from '../model.js';
import { Violation, must, newFigures } from '../power.js';
import { Copies, SimFile, withStaging } from './files.js';

/** The size of the archived files at the start. Their last block is partly used. */
export const SIZE = 5 * BLOCK + 1000;
const NAMES = ['file', 'other', 'empty'] as const;
const DATA_BYTES = 8 * 2 ** 30;

/** The files on one mount. `empty` starts without a record. */
export type Files = Record<(typeof NAMES)[number], SimFile>;

export interface Scene {
  w: SimWorld;
  mounts: SimMount[];
  /** For each mount. */
  files: Files[];
}

export interface TrialOptions {
  /** Names the run in messages. */
  at: string;
  seed: number;
  volume: SimVolumeOptions;
  mountsNr?: number;
  /** Further mount options. */
  options?: string;
  /**
   * Cuts only at the I/O of the data device, which keeps its unflushed writes while the metadata
   * device loses them. That pairs the newest bytes with the oldest version.
   */
  isWorstCaseOnly: boolean;
}

export class Trial {
  /** Recovered files that had a record. */
  comparedNr = 0;
  private readonly copies = new Copies();

  constructor(private readonly o: TrialOptions) {
    installMemoryPool();
  }

  /** A volume with committed, archived files. */
  async prepare(): Promise<SimVolume> {
    const w = new SimWorld(0);
    const v = await simVolume(w, { dataBytes: DATA_BYTES, ...this.o.volume });
    const m = await w.run(SimMount.start(w.host(1), v));
    for (const name of NAMES) await w.run(m.kernel.create(ROOT_INO, name));

    const { file, other } = await w.run(this.open(m));
    for (const each of [file, other]) {
      await w.run(each.write(0, SIZE));
      await w.run(each.archive());
    }

    m.kernel.forgetAll();
    await w.run(m.unmount());
    releaseMemories();
    return v;
  }

  /**
   * Runs `work` on a copy of a volume, commits, and recovers every cut.
   * @param seed must be new to the volume, or a mount gets the rid of one that has crashed
   * @returns the cuts @throws Violation
   */
  async run(from: SimVolume, work: (scene: Scene) => Promise<unknown>, seed = this.o.seed):
  Promise<Cut[]> {
    const { at, mountsNr = 1, isWorstCaseOnly } = this.o;
    const w = new SimWorld(seed, { latencyMaxMs: 2 });
    const v = this.copyOf(from, w);
    const scene: Scene = { w, mounts: [], files: [] };
    for (let nr = 1; nr <= mountsNr; nr++) {
      const m = await w.run(this.mount(w, v, nr));
      scene.mounts.push(m);
      scene.files.push(await w.run(this.open(m)));
    }

    const cuts = takeCuts(w, v, { figures: newFigures(), at, expectedNow: () => ({}),
      keyOf: () => 0, ...isWorstCaseOnly && { outcomes: [['lost', 'kept']] } });
    if (isWorstCaseOnly) v.meta.begun = null;
    await must(at, 'working', w.run(withStaging(scene.mounts, this.copies, work(scene))));
    for (const m of scene.mounts) await must(at, 'committing', w.run(m.kernel.fsync(ROOT_INO)));
    w.powerCut();
    releaseMemories();

    for (const cut of cuts) await this.recover(cut);
    return cuts;
  }

  private async recover({ volume, at, seed }: Cut): Promise<void> {
    const w = new SimWorld(seed);
    const m = await must(at, 'mounting', w.run(this.mount(w, this.copyOf(volume, w), 1)));
    const files = await w.run(this.open(m));
    for (const name of NAMES) {
      const verified = withStaging([m], this.copies, this.verify(files[name], `${at}: ${name}`));
      await must(at, `reading ${name}`, w.run(verified));
    }

    w.powerCut();
    releaseMemories();
  }

  private async verify(file: SimFile, at: string): Promise<void> {
    const bytes = await file.read();
    const record = await file.record() ?? await file.firstRecordInUse();
    if (record === null) return;

    this.comparedNr += 1;
    if (hash('sha256', bytes.subarray(0, record.size)) !== record.segments[0]?.sha256) {
      throw new Violation(`${at} differs from the record of its version, ${record.version}`);
    }
  }

  private copyOf({ meta, data }: SimVolume, w: SimWorld): SimVolume {
    return {
      meta: w.addDevice('meta', meta.sizeBytes, meta),
      data: w.addDevice('data', data.sizeBytes, data),
      logsData: this.o.volume.logsData === true,
    };
  }

  private mount(w: SimWorld, v: SimVolume, hostNr: number): Promise<SimMount> {
    return SimMount.start(w.host(hostNr), v,
      { slotNr: hostNr === 1 ? 0 : null, options: this.o.options ?? '' });
  }

  private async open(m: SimMount): Promise<Files> {
    const open = async (name: string): Promise<SimFile> => {
      const attr = await m.kernel.lookup(ROOT_INO, name);
      if (attr === null) throw new Violation(`${this.o.at}: ${name} is missing`);
      return new SimFile(m, attr.ino, this.copies);
    };
    return { file: await open('file'), other: await open('other'), empty: await open('empty') };
  }
}
