/**
 * Runs sequences of steps: all up to a depth, a given one, or random ones.
 *
 * `kill:N` is a step of its own. It replaces the step before it with one whose command is killed
 * after N writes to the volume or the targets.
 *
 * The enumeration is a depth-first search that is repeated for each depth. It therefore finds the
 * shortest sequences first, and keeps only the worlds of one path in memory. A state that an
 * earlier sequence has reached gets no second ending, and is not continued again.
 */
import { seeded } from '../../lib/core.js';
import { runEnding } from './ending.js';
import { Findings } from './findings.js';
import { fingerprintsOf } from './fingerprint.js';
import { startWorld } from './starts.js';
import type { Step } from './steps.js';
import { STEPS } from './steps.js';
import type { Violation, World } from './world.js';

export interface Options {
  starts: readonly string[];
  /** The steps that sequences consist of. */
  steps: readonly string[];
  /** At how many points each command is killed. */
  kills: number;
  isTimeUp?: () => boolean;
  trace?: ((line: string) => void) | undefined;
}

export interface Counts {
  sequences: number;
  /** How many of them have reached a new state. */
  states: number;
  isComplete: boolean;
}

function stepOf(name: string): Step {
  const step = STEPS[name];
  if (step === undefined) throw new Error(`${name} is not one of ${Object.keys(STEPS).join()}`);
  return step;
}

async function runStep(before: World, name: string, killAfter = Infinity): Promise<World> {
  const world = before.next();
  world.trace(`step: ${name}${killAfter === Infinity ? '' : `, kill:${killAfter}`}`);
  world.killAfter = killAfter;

  await stepOf(name).run(world);
  return world;
}

/** Evenly spaced among the writes of a command. */
function killPoints(writes: number, count: number): number[] {
  const length = Math.min(count, writes);
  return Array.from({ length }, (_, i) => Math.ceil((i + 1) * writes / (length + 1)));
}

export class Explorer {
  readonly findings = new Findings();
  /** The first sequence that has reached each state. */
  private readonly firsts = new Map<string, string>();
  private readonly endings = new Set<string>();

  constructor(private readonly o: Options) {}

  /** Runs all sequences of exactly this length. Call it for 0, 1, 2 and so on. */
  async enumerate(length: number): Promise<Counts> {
    const counts = { sequences: 0, states: 0, isComplete: true };

    for (const start of this.o.starts) {
      await this.visit(await startWorld(start), [start], length + 1, counts);
    }
    return counts;
  }

  /** @returns the world before the ending */
  async runSequence(start: string, steps: readonly string[]): Promise<World> {
    let world = await startWorld(start, this.o.trace);

    for (const [i, name] of steps.entries()) {
      if (name.startsWith('kill:') && i > 0) continue;
      if (stepOf(name).applies?.(world) === false) throw new Error(`${name} does not apply here`);

      const [, point] = /^kill:(\d+)$/.exec(steps[i + 1] ?? '') ?? [];
      world = await runStep(world, name, Number(point ?? Infinity));
      this.findings.add(start, steps.slice(0, i + (point === undefined ? 1 : 2)), world.violations);
    }

    this.findings.add(start, steps, await runEnding(world));
    return world;
  }

  /**
   * Runs a sequence, and then repeats its last step with each kill, followed by `again`.
   * @param hasEndings the endings take most of the time
   * @returns the worlds without a kill and with one
   */
  async runKilled(start: string, steps: readonly string[], again: string, hasEndings: boolean):
  Promise<{ whole: World; continued: Map<number, World> }> {
    const name = steps.at(-1) as string;
    let before = await startWorld(start);
    for (const earlier of steps.slice(0, -1)) before = await runStep(before, earlier);

    const whole = await runStep(before, name);
    this.findings.add(start, steps, whole.violations);

    const continued = new Map<number, World>();
    for (const point of killPoints(whole.writes, this.o.kills)) {
      const killed = await runStep(before, name, point);
      if (stepOf(again).applies?.(killed) === false) continue;

      const world = await runStep(killed, again);
      const later = hasEndings ? await this.newEnding(world) : [];
      this.findings.add(start, [...steps, `kill:${point}`, again],
        [...killed.violations, ...world.violations, ...later]);
      continued.set(point, world);
    }
    return { whole, continued };
  }

  /** One in four commands is killed. */
  async runRandom(seed: number, length: number): Promise<void> {
    const below = seeded(Math.imul(seed, 0x9e3779b1));
    const pick = (names: readonly string[]): string => names[below(names.length)] as string;

    const start = pick(this.o.starts);
    const steps: string[] = [];
    let world = await startWorld(start);

    while (steps.length < length && this.applicable(world).length > 0) {
      const name = pick(this.applicable(world));
      const before = world;
      world = await runStep(before, name);
      steps.push(name);

      if (this.o.kills > 0 && world.writes > 0 && below(4) === 0) {
        const point = 1 + below(world.writes);
        world = await runStep(before, name, point);
        steps.push(`kill:${point}`);
      }
      this.findings.add(start, [...steps], world.violations);
    }

    this.findings.add(start, steps, await runEnding(world));
  }

  /** An ending that an earlier sequence has had is not run again. */
  private async newEnding(world: World, { ending } = fingerprintsOf(world)): Promise<Violation[]> {
    if (this.endings.has(ending)) return [];
    this.endings.add(ending);
    return await runEnding(world);
  }

  private applicable(world: World): string[] {
    return this.o.steps.filter((name) => stepOf(name).applies?.(world) ?? true);
  }

  /** @param path the start and the steps that have led to `world` */
  private async visit(world: World, path: readonly string[], pathLength: number, counts: Counts):
  Promise<void> {
    const [start = '', ...steps] = path;
    const { state, ending } = fingerprintsOf(world);
    if (!this.firsts.has(state)) this.firsts.set(state, path.join());
    const isFirst = this.firsts.get(state) === path.join();

    if (path.length === pathLength) {
      const later = await this.newEnding(world, { state, ending });
      this.findings.add(start, steps, [...world.violations, ...later]);

      counts.sequences++;
      if (isFirst) counts.states++;
      return;
    }

    for (const name of isFirst ? this.applicable(world) : []) {
      if (this.o.isTimeUp?.() === true) {
        counts.isComplete = false;
        return;
      }

      const next = await runStep(world, name);
      await this.visit(next, [...path, name], pathLength, counts);
      if (path.length + 2 > pathLength) continue;

      for (const point of killPoints(next.writes, this.o.kills)) {
        const killed = await runStep(world, name, point);
        await this.visit(killed, [...path, name, `kill:${point}`], pathLength, counts);
      }
    }
  }
}
