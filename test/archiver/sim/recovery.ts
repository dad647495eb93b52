/**
 * The recovery oracle: if the volume and all targets but one were lost now, would `rebuild` return
 * every file that the manual promises, with contents, path and attributes, or fail and name it?
 *
 * It knows only what a user knows: the history, the injected faults, and what commands have said.
 * A promise is a time: the file comes back as it was then, or newer. A target makes one when
 *   - the file is released and its rule names the target
 *   - a rebuild from the target has returned the file, from the part that `status` shows
 *   - the faults have stopped for long enough that everything is copied and catalogued
 *
 * A promised file must be returned. Naming it is enough only under a limit of `limits.ts`.
 */
import type { SimCluster, SimNode } from '../sim_cluster.js';
import { countBlocks, isFile } from '../sim_cluster.js';
import type { Commands, Recovered } from './commands.js';
import { withoutAge } from './forms.js';
import type { Blocks, Entry, Version } from './history.js';
import {
  NOTE, blocksOf, dataOf, includes, linksOf, nameOf, since, userFiles, userNodes, writtenBlocks,
} from './history.js';
import { JUST_NOW_MS, mayBeUnlocated, mayHaveGap, noteUncheckedParts } from './limits.js';
import type { Site, Violation } from './site.js';
import { restricted } from './site.js';

/** Stands for all targets together, which have a released file whatever its rule is now. */
const ALL = '*';
const ROLL_FORWARD = 'adopt --roll-forward';

/** What a rebuild owes for one file. */
interface Claim {
  /** The file, and those that an editor has saved in its place. */
  lineage: Entry[];
  fromMs: number;
  /** If false, it is enough to name the file. */
  isFirm: boolean;
}

/** Compares one recovered volume with the history. */
class Comparison {
  readonly problems: Violation[] = [];
  /** The versions that came back intact. */
  readonly returned = new Map<Entry, Version>();
  private readonly nodes = new Map<number, SimNode[]>();

  constructor(private readonly site: Site, private readonly targets: readonly string[],
    private readonly result: Recovered, private readonly command: string) {
    for (const { node } of userNodes(result.staged)) {
      this.nodes.set(node.uid, [...this.nodes.get(node.uid) ?? [], node]);
    }
  }

  /** Whatever was promised, every file has contents that were written, or is named. */
  checkContents(): void {
    const { site: { history }, result } = this;
    if (result.status === 0 && result.named.length > 0) this.fail('report', 'wrongly exits 0');
    for (const { path, node } of userFiles(result.staged)) {
      const entry = history.entries.get(node.uid);
      if (entry === undefined || entry.versions.length === 0) {
        this.fail('recovery', `created ${JSON.stringify(path)} with the unknown uid ${node.uid}`);
      } else if (countBlocks(node, 'offline') === 0) {
        this.checkReadable(entry, node);
      } else if (!this.isIn(result.named, node) && !this.mayBeCorrupt(entry, node)) {
        this.fail('report', `exits ${result.status} and does not name ${nameOf(entry)}, which `
          + 'has no data');
      }
    }
  }

  checkClaim({ lineage, fromMs, isFirm }: Claim): void {
    const entry = lineage[0] as Entry;
    const versions = lineage.flatMap((each) => since(each.versions, fromMs));
    const nodes = lineage.flatMap(({ uid }) => this.nodes.get(uid) ?? []).filter(isFile);
    const readable = nodes.filter((node) => countBlocks(node, 'offline') === 0);
    const links = lineage.flatMap((each) => since(each.attributes, fromMs).flatMap((a) => a.links));
    // An earlier version can also come back in the place of another file that took its name.
    const flaws = readable
      .filter((node) => versions.some((v) => isOf(v, node)) || this.isTorn(node, versions))
      .map((node) => this.wrongAttributes(node, fromMs, lineage.length > 1 ? links : []));
    if (flaws.includes(null)) return;
    const { named, older, namedBeforeKill = [] } = this.result;
    const isNamed =
      [...named, ...older, ...namedBeforeKill].some((path) => this.isLinkOf(path, links));
    if (!isFirm && (isNamed || nodes.length > readable.length ||
      nodes.some((each) => this.isIn(this.result.older, each)))) return;
    if (flaws.length === 0 && nodes.some((node) => this.awaitsMissingCopy(node, versions))) return;

    const outcome = readable.length > 0 ? 'returns an earlier version of'
      : nodes.length > 0 ? 'returns no data for' : isNamed ? 'only names' : 'silently omits';
    this.fail('recovery', flaws[0] ?? `${outcome} ${nameOf(entry)}, which was archived at ${
      (fromMs / 1000).toFixed(3)} s${lineage.length > 1 ? ' and then saved by rename' : ''}`);
  }

  /** Each name and attribute must be one that the inode has had since the promise. */
  private wrongAttributes(node: SimNode, fromMs: number, otherLinks: readonly string[] = []):
  string | null {
    const entry = this.site.history.of(node);
    const states = since(entry.attributes, fromMs);
    const links = linksOf(this.result.staged, node);
    const known = states.flatMap((state) => state.links);
    const stable = known.filter((link) => states.every((state) => state.links.includes(link)));
    const isMoved = entry.node === null || stable.length < known.length;
    const isStray = (link: string): boolean => /^0\/\d+-/.test(link);
    const wrong = {
      mode: !states.some(({ mode }) => mode === node.mode),
      gid: !states.some(({ gid }) => gid === node.gid),
      xattr: !states.some(({ note }) => note === node.xattrs.get(NOTE)?.toString('hex')),
      name: links.some((link) =>
        ![...known, ...otherLinks].includes(link) && !(isMoved && isStray(link))) ||
        (entry.node !== null && stable.some((link) => !links.includes(link))),
    };
    const [what] = Object.entries(wrong).find(([, isWrong]) => isWrong) ?? [];
    return what === undefined ? null : `returns ${nameOf(entry)} with a wrong ${what}, as ${
      JSON.stringify(this.result.staged.pathsOf(node.ino))}`;
  }

  checkDirectory(entry: Entry, fromMs: number): void {
    const [node] = this.nodes.get(entry.uid) ?? [];
    const wrong = node === undefined ? `omits the directory ${nameOf(entry)}`
      : this.wrongAttributes(node, fromMs);
    if (wrong !== null) this.fail('recovery', wrong);
  }

  private checkReadable(entry: Entry, node: SimNode): void {
    const { site: { history }, result } = this;
    const isOlder = this.isIn(result.older, node);
    const own = entry.versions.filter((version) => isOf(version, node));
    const candidates = own.length > 0 || !isOlder ? own
      : [...history.entries.values()].flatMap((e) => e.versions.filter((v) => isOf(v, node)));
    const version = candidates.find(({ data }) => data.mtimeNs === node.mtimeNs) ?? candidates[0];
    if (version === undefined) {
      if (this.isTorn(node, entry.versions)) return;
      this.fail('recovery', `returns ${nameOf(entry)} with contents that it never had`);
    } else if (!includes(version.data.good, blocksOf(node))) {
      // `resolve --keep disk` makes them a version of their own.
      if (this.isIn(result.named, node) || result.conflicts?.includes(node.ino) === true ||
        candidates.some(({ data }) => includes(data.good, blocksOf(node)))) return;
      this.fail('rot', `returns ${nameOf(entry)} with its corrupt bytes, and no command says so`);
    } else if (!isOlder && version.data.mtimeNs !== node.mtimeNs &&
      since(entry.versions, version.untilMs).some(({ data }) => data.mtimeNs === node.mtimeNs)) {
      this.fail('report', `returns an earlier version of ${nameOf(entry)} and does not list it`);
    } else if (own.length > 0) {
      this.returned.set(entry, own[0] as Version);
    }
  }

  /**
   * A roll-forward returns the newest copy, also of a file that keeps changing. It must report that
   * file, and each block must still be from one of these versions.
   */
  private isTorn(node: SimNode, versions: readonly Version[]): boolean {
    if (!this.isIn(this.result.inconsistent ?? [], node)) return false;

    const written = new Set(versions.flatMap(({ data }) => [...data.good, ...data.rotten].flat()));
    return versions.some(({ data }) => data.sizes.has(node.size)) &&
      blocksOf(node).every((block) => written.has(block));
  }

  /**
   * "Files without data" in reference/lost-files.md: a roll-forward keeps and names a file whose
   * copies are only missing, where a rebuild returns an older version.
   * @param versions those that satisfy the claim. An earlier one must be replaced
   */
  private awaitsMissingCopy(node: SimNode, versions: readonly Version[]): boolean {
    const { result, site: { stored }, targets } = this;
    if (this.command !== ROLL_FORWARD || countBlocks(node, 'offline') === 0) return false;

    return result.status !== 0 && this.isIn(result.named, node) && versions
      .filter(({ data }) => data.mtimeNs === node.mtimeNs && data.sizes.has(node.size))
      .flatMap(({ data }) => data.good)
      .some((blocks) => stored.isLost(targets, blocks, targets, 'missing'));
  }

  /** Limit 2: a copy is corrupt, and the targets have no other. */
  private mayBeCorrupt({ versions }: Entry, { size }: SimNode): boolean {
    return versions.filter(({ data }) => data.sizes.has(size))
      .flatMap(({ data }) => [...data.good, ...data.rotten])
      .some((blocks) => this.site.stored.isLost(this.targets, blocks, this.targets, 'corrupt'));
  }

  private isIn(paths: readonly string[], node: SimNode): boolean {
    return this.result.staged.pathsOf(node.ino).some((path) => paths.includes(path));
  }

  private isLinkOf(path: string, links: readonly string[]): boolean {
    const slash = path.lastIndexOf('/');
    const [parent, name] = [path.slice(0, Math.max(0, slash)), path.slice(slash + 1)];
    const dir = userNodes(this.result.staged).find((each) => each.path === parent)?.node;
    return links.some((link) => (parent === 'lost+found'
      ? link.endsWith(`/${name.replace(/^\d+-/, '')}`) : link === `${dir?.uid ?? 0}/${name}`));
  }

  private fail(check: Violation['check'], text: string): void {
    this.problems.push({ check, text: `${this.command} ${text}` });
  }
}

function isOf({ data }: Version, node: SimNode): boolean {
  return data.sizes.has(node.size) && includes([...data.good, ...data.rotten], blocksOf(node));
}

export class Recovery {
  /** The targets that have made a promise since their last drill. */
  readonly untested = new Set<string>();
  /** By target. */
  private readonly promises = new Map<string, Map<Entry, number>>();
  private rebuiltMs = -1;

  constructor(private readonly site: Site, private readonly commands: Commands) {}

  noteRelease(entry: Entry, copies: readonly string[], openedMs: number): void {
    const version = entry.versions.at(-1) as Version;
    const { miswritten } = this.site.stored.parts;
    // Limit 2: a release can list a corrupt part before its writer has read it back.
    const isUnchecked = (name: string): boolean => miswritten.some((part) =>
      part.target.name === name && withoutAge(part.key).split('.').length === 4 &&
      part.atMs > this.site.nowMs - JUST_NOW_MS);
    for (const target of [...copies.filter((name) => !isUnchecked(name)), ALL]) {
      this.promise(target, entry, Math.max(version.fromMs, openedMs));
      this.untested.add(target);
    }
    for (const target of copies) version.data.archivedOn.add(target);
  }

  /** No agent replaces a destroyed copy on a target that the file's rule has stopped naming. */
  dropDestroyedPromises(): void {
    const { stored } = this.site;
    for (const [target, promises] of this.promises) {
      for (const [entry, fromMs] of target === ALL ? [] : promises) {
        const contents = since(entry.versions, fromMs).flatMap(({ data }) => data.good);
        if (contents.some((each) => stored.isLost([target], each, [target]))) promises.delete(entry);
      }
    }
  }

  /** Everything is copied and catalogued, as far as `status` and the time without faults say. */
  noteSettled(): void {
    const { site, site: { history } } = this;
    for (const entry of history.entries.values()) {
      if (entry.node === null) continue;
      const isDirectory = entry.versions.length === 0;
      for (const target of isDirectory ? site.survivors : history.placement(entry).copies) {
        this.promise(target, entry, site.nowMs - 1);
        if (!isDirectory) dataOf(entry).archivedOn.add(target);
      }
    }
  }

  /** The version that a target has promised for a file that still exists. */
  lastArchived(entry: Entry, target: string): Version | undefined {
    const claim = this.claim(entry, target, [target]);
    return claim?.isFirm === true && claim.lineage.length === 1
      ? since(entry.versions, claim.fromMs)[0] : undefined;
  }

  /** Rebuilds from some targets and compares the result with their promises. */
  async drill(targets: string[]): Promise<{ result: Recovered | null; problems: Violation[] }> {
    const { site, site: { history } } = this;
    site.count('drills');
    noteUncheckedParts(site);
    const part = await this.commands.catalogue().then((status) => status.part, () => null);
    const result = await this.commands.rebuild(restricted(history.layout, targets));
    const claims = this.claimsOn(targets);
    const command = `rebuild from ${targets.join()}`;
    site.trace(`${command}: ${typeof result === 'string' ? result
      : JSON.stringify({ ...result, cluster: undefined, staged: undefined, targets: undefined })}`);
    if (typeof result === 'string') {
      const lost = claims.find((claim) => claim.isFirm)?.lineage[0];
      return { result: null, problems: lost === undefined ? [] : [{ check: 'recovery',
        text: `${command} refuses, although it has promised ${nameOf(lost)}: ${result}` }] };
    }
    const comparison = new Comparison(site, targets, result, command);
    comparison.checkContents();
    this.checkClaims(comparison, claims, targets, result.hasGaps);
    site.count('older files', result.older.length);
    if (targets.length === 1 && result.part === part && !result.hasGaps) {
      this.noteReturned(targets[0] as string, comparison.returned);
    }
    return { result, problems: comparison.problems };
  }

  /** `adopt --roll-forward` owes what a rebuild from all targets does. */
  checkRolledForward(result: Recovered): Violation[] {
    const { site, site: { survivors } } = this;
    noteUncheckedParts(site);
    const comparison = new Comparison(site, survivors, result, ROLL_FORWARD);
    comparison.checkContents();
    this.checkClaims(comparison, this.claimsOn(survivors), survivors, result.hasGaps);
    return comparison.problems;
  }

  /** @returns the files of an adopted dump that have no data and should have */
  checkAdopted(result: Recovered, expected: readonly Entry[]): Violation[] {
    const comparison = new Comparison(this.site, this.site.survivors, result, 'adopt');
    comparison.checkContents();
    return [...comparison.problems, ...userFiles(result.staged)
      .filter(({ node }) => countBlocks(node, 'offline') > 0)
      .flatMap(({ node }) => expected.find(({ uid }) => uid === node.uid) ?? [])
      .map((entry): Violation =>
        ({ check: 'recovery', text: `adopt finds no data for ${nameOf(entry)}` }))];
  }

  /** The site continues on a recovered volume. */
  noteNewVolume(cluster: SimCluster, isRebuilt: boolean): void {
    if (isRebuilt) this.rebuiltMs = this.site.nowMs;
    if (isRebuilt) this.promises.delete(ALL);
    else this.promises.clear();
    for (const { node } of userFiles(cluster)) {
      const entry = this.site.history.of(node);
      // One that has just got its uid is in no catalogue under that.
      if (entry.versions[0]?.fromMs !== this.site.nowMs) this.promise(ALL, entry, 0);
    }
  }

  private claimsOn(targets: readonly string[]): Claim[] {
    const { history, survivors } = this.site;
    const sources = targets.length === survivors.length ? [...targets, ALL] : targets;
    for (const source of sources) this.untested.delete(source);
    return sources.flatMap((source) => [...history.entries.values()]
      .flatMap((entry) => this.claim(entry, source, targets) ?? []));
  }

  private checkClaims(comparison: Comparison, claims: readonly Claim[], targets: readonly string[],
    hasGaps: boolean): void {
    const { site } = this;
    // A target that has just been added has no part, and so closes no gap.
    const withParts = targets.filter((name) =>
      [...site.target(name).objects.keys()].some((key) => key.startsWith('n/0')));
    // Limit 3: the others have missed the part that a fault has hit. Their own drills judge them.
    if (hasGaps && (withParts.every((name) => mayHaveGap(site, name)) ||
      site.stored.parts.isLost(targets))) return;
    for (const claim of claims) {
      const entry = claim.lineage[0] as Entry;
      if (entry.versions.length === 0) comparison.checkDirectory(entry, claim.fromMs);
      else comparison.checkClaim(claim);
    }
    site.count('promises checked', claims.filter((claim) => claim.isFirm).length);
  }

  private noteReturned(target: string, returned: ReadonlyMap<Entry, Version>): void {
    if (this.site.stored.parts.isLost([target])) return;
    for (const [entry, { data, fromMs }] of returned) {
      if (writtenBlocks(data).length === 0) continue;
      this.promise(target, entry, fromMs);
      data.archivedOn.add(target);
    }
  }

  private promise(target: string, entry: Entry, fromMs: number): void {
    const promises = this.promises.get(target) ?? new Map<Entry, number>();
    this.promises.set(target, promises.set(entry, Math.max(fromMs, promises.get(entry) ?? 0)));
  }

  /** What is left of a promise after the later changes and faults. */
  private claim(entry: Entry, source: string, targets: readonly string[]): Claim | null {
    const { site, site: { history, stored } } = this;
    const fromMs = this.promises.get(source)?.get(entry);
    const lineage = fromMs === undefined ? null : lineageOf(entry, fromMs);
    const from = source === ALL ? site.allTargets : [source];
    if (fromMs === undefined || lineage === null || stored.parts.isLost(from, targets)) return null;
    if (source === ALL && (entry.node === null || countBlocks(entry.node, 'offline') === 0)) {
      return null;
    }
    const contents = lineage.flatMap((each) => since(each.versions, fromMs))
      .flatMap(({ data }) => [...data.good, ...data.rotten]);
    // Limit 6: a rebuild and a rename disconnect a file from its earlier versions.
    const isWithinKeep = fromMs > Math.max(site.nowMs - site.keepMs, this.rebuiltMs) &&
      !site.forgotten.has(source);
    // Beyond `keep`, a target has only what the rules give it. No rebuild owes a scratch file.
    const isRuled = source === ALL || entry.versions.length === 0 || lineage.every((each) =>
      history.placements(each, fromMs).every(({ copies }) =>
        copies.includes(source) || (isWithinKeep && copies.length > 0)));
    const paths = lineage.flatMap((each, i) =>
      since(each.attributes, lineage[i - 1]?.savedAs?.atMs ?? fromMs).map((state) => state.paths));
    // Limit 6: directories have new inode numbers, so only the path connects the two files.
    const isDisconnected = lineage.length > 1 && this.rebuiltMs > fromMs &&
      !paths[0]?.some((path) => paths.every((later) => later.includes(path)));
    // A corrupt copy of a newer version, on any target, can hide an intact older one.
    const isLost = (blocks: Blocks): boolean => stored.isLost(from, blocks, targets) ||
      stored.isLost(targets, blocks, targets, 'corrupt') || mayBeUnlocated(site, blocks);
    // An empty file needs no copy, so its earlier version expires like any other.
    const isFirm = isRuled && !isDisconnected && !isRenamedAndSaved(lineage, fromMs) &&
      contents.every((blocks) => (blocks.length > 0 || isWithinKeep) && !isLost(blocks));
    return { lineage, fromMs, isFirm };
  }
}

/** Limit 6: only the name connects a file with the one that was saved in its place. */
function isRenamedAndSaved(lineage: readonly Entry[], fromMs: number): boolean {
  return lineage.slice(0, -1).some(({ attributes, savedAs }, i) => savedAs !== undefined &&
    [...since(attributes, lineage[i - 1]?.savedAs?.atMs ?? fromMs),
      ...since(savedAs.entry.attributes, savedAs.atMs)]
      .some(({ links }) => !links.includes(savedAs.link)));
}

/** @returns null if the file was deleted since, other than by saving a new one in its place */
function lineageOf(entry: Entry, fromMs: number): Entry[] | null {
  const states = since(entry.attributes, fromMs);
  const isContinuous =
    states.every((state, i) => i === 0 || states[i - 1]?.untilMs === state.fromMs);
  if (!isContinuous) return null;
  if (entry.node !== null) return [entry];
  const { savedAs } = entry;
  if (savedAs === undefined || savedAs.atMs !== states.at(-1)?.untilMs) return null;
  // Limit 6: a part can have the deletion in one directory, and not yet the new file in another.
  const directory = savedAs.link.slice(0, savedAs.link.indexOf('/') + 1);
  const both = [...states, ...since(savedAs.entry.attributes, savedAs.atMs)];
  if (!both.every(({ links }) => links.some((link) => link.startsWith(directory)))) return null;
  const later = lineageOf(savedAs.entry, savedAs.atMs);
  return later && [entry, ...later];
}
