/**
 * Removes each declared family of xattrs, and gives it an old value as a rollback does. No file may
 * be lost or released without its copies, the agent must continue, and `ifLost` must be true.
 */
import t from 'tap';
import type { Test } from 'tap';
import { runAgent } from '../../host/archiver/agent/agent.js';
import type { Family, Loss } from '../../host/archiver/state/family.js';
import { STATE } from '../../host/archiver/state/keys.js';
import { Stop } from '../../host/archiver/stop.js';
import { DAY_MS, MINUTE_MS, SECOND_MS } from '../../host/archiver/tuning.js';
import { BLOCK_BYTES, ROOT_INO } from '../../host/archiver/volume/volume.js';
import { AT_ONCE, Scene } from './scene.js';
import type { SimNode } from './sim_cluster.js';
import { S_IFDIR } from './sim_cluster.js';
import { DECLARED, HIDDEN, LEFTOVERS, RELEASED, familiesOf } from './stored_state.js';

const DIR = '.scoutfs-archive';
const POLICY = 'targets: {near: {folder: /n}, far: {folder: /f}}\n'
  + "rules: [{match: ['**/*.tmp', 'scratch/**'], copies: []}, {copies: [near, far]}]\n"
  + `${AT_ONCE}keep: 1d\n`;
/** It has two segments. */
const LARGE_BYTES = 70_000;
/** The days before each run: an audit is due, and what it leaves unused is marked and deleted. */
const UNTIL_DELETION = [7, 1, 1];

interface Stored {
  ino: bigint;
  name: string;
  value: Buffer;
}

/** An archive with released, rewritten and deleted files, which watches one family. */
class Archive {
  /** The first value of each xattr of the family that an agent has written. */
  private readonly firstValues = new Map<string, Stored>();
  /** How often an agent has set an xattr of the family. */
  writes = 0;
  private readonly violations: string[] = [];
  private readonly contents = new Map<string, Buffer>();
  private serial = 0;

  private constructor(readonly s: Scene, private readonly family: Family) {
    s.cluster.observer = {
      xattr: ({ ino }, name, value) => { if (value !== null) this.onSet({ ino, name, value }); },
      release: (node, blocks) => { this.onRelease(node, blocks); },
    };
    for (const stored of this.present()) this.onSet(stored);
  }

  static async start(family: Family): Promise<Archive> {
    const s = await Scene.start(POLICY);
    const a = new Archive(s, family);
    s.mount.create('dir', S_IFDIR | 0o755);
    await a.write('dir/large', LARGE_BYTES);
    await a.write('deleted', LARGE_BYTES);
    await a.write('rewritten');
    await s.once();

    await s.setPolicy(`${POLICY}verify_online: 1d\n`);
    s.mount.unlink('deleted');
    a.contents.delete('deleted');
    await a.withAgent(() => a.write('rewritten'));
    await a.runAfter(1);
    return a;
  }

  private onSet(stored: Stored): void {
    const families = familiesOf(stored.name);
    if (stored.name.includes('.arc.') && families.length !== 1) {
      this.violations.push(`${stored.name} has ${families.length} declarations`);
    }
    if (!families.includes(this.family)) return;

    this.writes++;
    const id = `${stored.ino} ${stored.name}`;
    if (!this.firstValues.has(id)) this.firstValues.set(id, stored);
  }

  private onRelease(node: SimNode, blocks: readonly number[]): void {
    for (const nr of blocks) {
      const bytes = node.blocks.get(nr)?.bytes.subarray(0, node.size - nr * BLOCK_BYTES);
      for (const target of [this.s.near, this.s.far]) {
        const objects = this.s.containers(target).map((key) => target.objects.get(key));
        if (bytes === undefined || objects.some((o) => o?.bytes.includes(bytes))) continue;
        this.violations.push(`block ${nr} of inode ${node.ino} is released without a copy`);
      }
    }
  }

  /** No two blocks have the same contents. */
  async write(path: string, length = 5000): Promise<void> {
    const bytes = Buffer.alloc(length);
    for (let at = 0; at < length; at += BLOCK_BYTES) bytes.write(`<block ${this.serial++}>`, at);
    this.contents.set(path, bytes);
    await this.s.mount.write(path, bytes);
  }

  private async withAgent<T>(work: () => Promise<T>): Promise<T> {
    const { s } = this;
    const stop = new Stop(s.clock);
    const agent = runAgent(s.effects(), stop);
    await s.clock.advance(SECOND_MS);
    const result = await s.clock.until(work(), 10 * MINUTE_MS);
    stop.stop();
    await s.clock.until(agent);
    return result;
  }

  /** @returns what the run has left undone */
  private async runAfter(days: number): Promise<string[]> {
    await this.s.clock.advance(days * DAY_MS);
    return this.s.once();
  }

  /** The copies on `spare` are not included. */
  present(): Stored[] {
    const spare = this.family.pattern === 'arc.head' ? null : this.s.mount.find(`${DIR}/spare`);
    return [...this.s.cluster.nodes.values()].filter((node) => node !== spare)
      .flatMap(({ ino, xattrs }) => [...xattrs].map(([name, value]) => ({ ino, name, value })))
      .filter(({ name }) => familiesOf(name).includes(this.family));
  }

  /** Makes `values` the only xattrs of the family. */
  replace(values: readonly Stored[]): void {
    const { cluster, mount } = this.s;
    for (const { ino, name } of this.present()) mount.dirty(ino).xattrs.delete(name);
    for (const { ino, name, value } of values) {
      if (cluster.nodes.has(ino)) mount.dirty(ino).xattrs.set(name, value);
    }
    cluster.commitAll();
  }

  rollBack(place: string): void {
    const old = [...this.firstValues.values()];
    this.replace(old.length > 0 ? old : [this.leftover(place)]);
  }

  /** A value for a family that the agent has not written here, on an inode that is in use. */
  private leftover(place: string): Stored {
    const { cluster, mount, near } = this.s;
    const sample = [...RELEASED, ...LEFTOVERS]
      .find(([name]) => familiesOf(HIDDEN + name).includes(this.family));
    if (sample === undefined) throw new Error(`add ${this.family.pattern} to stored_state.ts`);

    const file = mount.find('rewritten');
    const key = this.s.containers(near).find((each) =>
      near.objects.get(each)?.bytes.includes(this.contents.get('rewritten') ?? '')) ?? '';
    const container = /\d+/.exec(key)?.[0];
    const ledger = [...cluster.nodes.values()].find(({ links }) => links[0]?.name === container);
    const inos: Record<string, bigint | undefined> =
      { file: file.ino, root: ROOT_INO, ledger: ledger?.ino };
    const path = `${DIR}/${place}`;
    const ino = inos[place] ?? (mount.lookup(path) ?? mount.create(path)).ino;
    return { ino, name: HIDDEN + sample[0].replace('KEY', key),
      value: Buffer.from(JSON.stringify(sample[1])) };
  }

  /** Lets the agent archive a new file, and then reads all files. */
  async checkContinues(t: Test, pausesDays: readonly number[]): Promise<void> {
    const { s } = this;
    const added = `dir/new${this.serial}`;
    await this.write(added);
    let undone: string[] = [];
    for (const days of pausesDays) undone = await this.runAfter(days);
    t.strictSame([undone, s.offline(added)], [[], [added]], 'the agent continues');

    const wrong = await this.withAgent(async () => {
      const paths: string[] = [];
      for (const [path, bytes] of this.contents) {
        if (!bytes.equals(await s.mount.read(path))) paths.push(path);
      }
      return paths;
    });
    t.strictSame(wrong, [], 'every file has its contents');
    t.strictSame(this.violations, [], 'releases have copies, and names have declarations');
  }
}

async function checkLoss(t: Test, a: Archive, { outcome, text }: Loss,
  pausesDays: readonly number[]): Promise<void> {
  const before = a.present();
  a.replace([]);
  a.writes = 0;
  await a.checkContinues(t, pausesDays);

  if (outcome === 'rewritten') t.ok(a.writes > 0, text);
  if (outcome === 'restored') {
    const inos = before.map(({ ino }) => ino);
    t.strictSame(a.present().filter(({ ino }) => inos.includes(ino)), before, text);
  }
}

void t.test('the runs last until unused containers are deleted', async (t) => {
  const a = await Archive.start(STATE.id);
  const hasDeleted = (): boolean =>
    [...a.s.near.objects].some(([key, o]) => key.startsWith('c/') && o.bytes.includes('deleted'));
  t.ok(hasDeleted());
  await a.checkContinues(t, UNTIL_DELETION);
  t.notOk(hasDeleted());
});

for (const { place, family } of DECLARED) {
  void t.test(family.pattern, async (t) => {
    const a = await Archive.start(family);
    const isPermanent = a.present().length > 0;
    await t.test('rolled back', async (t) => {
      a.rollBack(place);
      await a.checkContinues(t, UNTIL_DELETION);
    });

    // A healthy archive lacks the other families, so only the leftover can be removed.
    await t.test('lost', async (t) => {
      const subject = isPermanent ? await Archive.start(family) : a;
      await checkLoss(t, subject, family.ifLost, isPermanent ? UNTIL_DELETION : [1]);
    });
  });
}
