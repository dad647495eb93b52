/**
 * The life of a site on the disposable host: it creates, changes and observes the kinds of state.
 *
 *   tree      number  at the first disaster    at the second
 *   first     1       older than the dump      changed
 *   second    2       changed after the dump   older
 *   third     3       created after the dump   older
 *   fourth    4                                created
 *
 * A snippet that fails is noted, and the other kinds continue.
 */
import * as fs from 'node:fs';
import { dirname } from 'node:path';
import type { Facts } from './facts.js';
import { add, observeFiles, observeResidency } from './facts.js';
import type { Clients } from './handles.js';
import { takeHandles } from './handles.js';
import type { Kind } from './kinds.js';
import { KINDS } from './kinds.js';
import { DIR, Shell } from './shell.js';
import type { Site } from './sites.js';

const TREES = ['first', 'second', 'third', 'fourth'];
const OUTPUT_LINES = 8;
const POLICY = '/root/policy.yaml';

/** What a site was before a disaster. Plain data, so that it can be saved with the site. */
export interface Memory {
  changedTree: string;
  newTree: string;
  /** Before the last changes. */
  earlier: Facts;
  latest: Facts;
  /** Values of --at for those two states. */
  times: { EARLIER: string; LATEST: string };
  clients: Clients;
}

export type Failure = [what: string, output: string];

type Phase = 'create' | 'archived' | 'change' | 'works';

const now = (): string => `@${Date.now() / 1000}`;

function merged(...parts: Facts[]): Facts {
  const facts: Facts = {};
  for (const [path, aspects] of parts.flatMap(Object.entries<Facts[string]>)) {
    add(facts, path, aspects);
  }
  return facts;
}

function policyOf(site: Site, targets: string): string {
  const copies = `copies: [${site.copies.join(', ')}]`;
  const rules = KINDS.flatMap(({ name, rules = [] }) => rules.map(({ match, more }) =>
    `{match: "**/${name}/${match}", ${more}${more.startsWith('copies') ? '' : `, ${copies}`}}`));

  return ['targets:', targets.replace(/^/gm, '  '),
    'rules:', ...[...rules, `{${copies}}`].map((rule) => `  - ${rule}`),
    'after: 0s', ...KINDS.flatMap(({ policy }) => policy ?? []), ''].join('\n');
}

export class Life {
  readonly shell: Shell;
  private failures: Failure[] = [];

  constructor(private readonly site: Site) {
    this.shell = new Shell(site.functions);
  }

  /** @returns the failures since the last call */
  takeFailures(): Failure[] {
    const { failures } = this;
    this.failures = [];
    return failures;
  }

  /** @returns the snippet's output */
  attempt(what: string, snippet: string, variables: Record<string, string> = {}): string {
    const { status, output } = this.shell.run(snippet, variables);
    const lastLines = output.split('\n').slice(-OUTPUT_LINES);
    if (status !== 0) this.failures.push([what, lastLines.join('\n')]);
    return output;
  }

  private inKind(what: string, { name }: Kind, root: string, tree: string, snippet: string):
  string {
    return this.attempt(`${what} of ${tree}/${name}`, `cd ${root}/$TREE/$KIND\n${snippet}`,
      { TREE: tree, KIND: name, NR: `${TREES.indexOf(tree) + 1}` });
  }

  runPhase(phase: Phase, tree: string): void {
    for (const kind of KINDS) {
      const snippet = kind[phase];
      if (snippet !== undefined) this.inKind(`"${phase}"`, kind, '$WRITER', tree, snippet);
    }
  }

  /** Creates the trees, and then changes another one. All of that is archived. */
  private evolve(newTrees: readonly string[], changedTree?: string): void {
    for (const tree of newTrees) {
      this.shell.must(`mkdir -p $WRITER/${tree}/{${KINDS.map(({ name }) => name).join()}}`);
      this.runPhase('create', tree);
    }
    this.shell.must(`cd $WRITER; scoutfs archive copy ${newTrees.join(' ')}; start_agent`);

    for (const tree of newTrees) this.runPhase('archived', tree);
    if (changedTree !== undefined) this.runPhase('change', changedTree);

    // The second run archives what the first has changed, such as inherited pins.
    this.shell.must('stop_agent; once; once');
  }

  private release(): void {
    for (const { name, release } of KINDS) {
      if (release !== undefined) this.attempt(`"release" of ${name}`, `cd $DIR\n${release}`);
    }
  }

  /** The files of the volume, or of a copy of it. */
  async observeTrees(root: string): Promise<Facts> {
    const isScoutfs = root.startsWith(DIR);
    if (isScoutfs) this.attempt('staging', `scoutfs archive stage ${root}`);
    const facts = await observeFiles(root, isScoutfs);

    for (const kind of KINDS) {
      for (const tree of TREES.filter((each) => `${each}/${kind.name}` in facts)) {
        if (kind.observe === undefined) break;
        const state = this.inKind('"observe"', kind, root, tree, kind.observe);
        add(facts, `${tree}/${kind.name}`, { state });
      }
    }
    return facts;
  }

  /** What only the volume itself has. Observing its trees changes the residency. */
  private async observeVolume(): Promise<Facts> {
    const facts = await observeResidency(DIR);
    for (const { name, observeVolume } of KINDS) {
      if (observeVolume === undefined) continue;

      const output = this.attempt(`"observeVolume" of ${name}`, `cd $DIR\n${observeVolume}`);
      if (output === '') this.failures.push([`"observeVolume" of ${name}`, 'no output']);

      for (const line of output.split('\n').filter((each) => each !== '')) {
        const [path = '', text] = line.split('\t');
        if (text === undefined) add(facts, `volume/${name}`, { [line]: 'yes' });
        else add(facts, path, { [`${name}: ${text}`]: 'yes' });
      }
    }
    return facts;
  }

  async observeRecovered(): Promise<Facts> {
    return merged(await this.observeVolume(), await this.observeTrees(DIR));
  }

  /** Creates the site up to its dump. @returns its facts */
  async begin(): Promise<Facts> {
    fs.mkdirSync(dirname(POLICY), { recursive: true });
    fs.writeFileSync(POLICY, policyOf(this.site, this.shell.must(this.site.targets)));
    this.shell.must(`blank meta data; set_up ${POLICY}`);

    this.evolve(TREES.slice(0, 2));
    return this.observeTrees(DIR);
  }

  /**
   * Brings the site to the eve of a disaster.
   * @param round 1 or 2
   * @param prepare a snippet that runs before the changes
   */
  async liveOn(round: number, earlier: Facts, clients: Clients, prepare: string): Promise<Memory> {
    const [changedTree = '', newTree = ''] = [TREES[2 - round], TREES[1 + round]];
    takeHandles(clients);
    this.release();
    this.shell.must(prepare);
    const EARLIER = now();

    this.evolve([newTree], changedTree);
    const trees = await this.observeTrees(DIR);
    this.release();
    const latest = merged(trees, await this.observeVolume());

    return { changedTree, newTree, earlier, latest, clients, times: { EARLIER, LATEST: now() } };
  }
}
