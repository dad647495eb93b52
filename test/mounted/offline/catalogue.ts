/**
 * Continues the catalogue of a directory target with three generated parts. They have every type of
 * inode with random attributes, and each case that a rebuild has to decide. All data is zeros.
 */
import { hash } from 'node:crypto';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { gunzipSync } from 'node:zlib';
import type { InodeLine, Xattr } from '../../../host/archiver/catalogue/line.js';
import { decodeLine, encodeLine } from '../../../host/archiver/catalogue/line.js';
import type { PartHeader } from '../../../host/archiver/catalogue/part.js';
import { Part, PartBuilder, numberOfId, parsePartKey, partId, partKey }
  from '../../../host/archiver/catalogue/part.js';
import type { FileRecord, Segment } from '../../../host/archiver/state/record.js';
import { CONFLICT, recordName, xattrsOfRecord } from '../../../host/archiver/state/record.js';
import { ACL_NO_ID, encodeAcl } from '../../../host/core/acl.js';
import { DIR, FILE, SYMLINK, inode } from '../../archiver/catalogue/crafted.js';
import { seeded } from '../../lib/core.js';

const BLOCK = 4096;
const CONTAINER_BYTES = 8 << 20;
const ARC = 'scoutfs.hide.arc.';
const RANDOM_INODES = 400;

/** What the judge knows without asking either route. */
export interface Facts {
  /** The latest lines of the inodes that must keep their numbers. */
  plain: string[];
  /** The numbers that must not be in use. */
  renumbered: number[];
  generatedMs: number;
}

type Fate = 'plain' | 'renumbered';
type ContainerKind = 'whole' | 'second' | 'repacked' | 'purged' | 'missing' | 'mirrored';

const zerosHash = (bytes: number): string => hash('sha256', Buffer.alloc(bytes));
const xattr = (name: string, value: string | Uint8Array): Xattr =>
  ({ name: Buffer.from(name, 'latin1'), value: Buffer.from(value) });
const json = (name: string, value: unknown): Xattr => xattr(name, JSON.stringify(value));

function aclOf(mode: number, uid: number): Uint8Array {
  const entry = (tag: number, perm: number, id = ACL_NO_ID) => ({ tag, perm: perm & 7, id });
  return encodeAcl([entry(1, mode >> 6), entry(2, 5, uid), entry(4, 4), entry(16, mode >> 3),
    entry(32, mode)]);
}

class Generator {
  readonly facts = new Map<number, { line: InodeLine; fate: Fate }>();
  private readonly random: (below: number) => number;
  private header: PartHeader;
  private readonly old: InodeLine[] = [];
  private lines: string[] = [];
  /** Each part repeats them, as the ancestors of its files. */
  private readonly dirs = new Map<number, InodeLine>();
  private readonly containers = new Map<ContainerKind, { id: bigint; end: number }>();
  private nextIno = 1 << 20;

  constructor(private readonly target: string, seed: number,
    private readonly hasProjects: boolean) {
    this.random = seeded(seed * 7919);
    const parts = fs.readdirSync(join(target, 'n')).sort().flatMap((name) => {
      const id = parsePartKey(`n/${name}`)?.id;
      if (id === undefined) return [];
      const bytes = fs.readFileSync(join(target, 'n', name));
      const { archive } =
        JSON.parse(gunzipSync(bytes).toString().split('\n')[0] ?? '') as PartHeader;
      return new Part(bytes, archive, id);
    });

    this.header = (parts.at(-1) as Part).header;
    for (const line of parts.flatMap((part) => [...part.batches()].flat()).map(decodeLine)) {
      if (!('deleted' in line)) this.old.push(line);
    }
    for (const line of this.old) if (line.mode >> 12 === 4) this.dirs.set(line.ino, line);
  }

  run(): void {
    this.addLedgers();
    const randomInodes = this.addRandomTree();
    const later = [this.addLosses(), this.addStrays()];
    this.addOddLines();
    this.endPart();

    for (const line of randomInodes) this.change(line);
    this.endPart();

    for (const step of later) step();
    this.endPart();
  }

  private pick<T>(items: readonly T[]): T {
    return items[this.random(items.length)] as T;
  }

  private bytes(length: number): Buffer {
    return Buffer.from(Array.from({ length }, () => this.random(256)));
  }

  private time(): bigint {
    const sec = this.pick([1_600_000_000, 1_600_000_000, -1_000_000_000, 5_000_000_000]);
    return BigInt(sec + this.random(1e8)) * 1_000_000_000n + BigInt(this.random(1e9));
  }

  private endPart(): void {
    const builder = new PartBuilder();
    for (const line of [...[...this.dirs.values()].map(encodeLine), ...this.lines]) {
      builder.add(line);
    }

    const id = partId(numberOfId(this.header.id) + 1, Date.now(), this.bytes(8));
    this.header = { ...this.header, id, previous: this.header.id };
    fs.writeFileSync(join(this.target, partKey(id)), builder.finish(this.header));
    this.lines = [];
  }

  private put(line: InodeLine, fate: Fate): InodeLine {
    this.facts.set(line.ino, { line, fate });
    if (line.mode >> 12 === 4) this.dirs.set(line.ino, line);
    else this.lines.push(encodeLine(line));
    return line;
  }

  private remove({ ino }: InodeLine): void {
    (this.facts.get(ino) as { fate: Fate }).fate = 'renumbered';
    this.lines.push(encodeLine({ ino, deleted: true }));
  }

  private add(fate: Fate, mode: number, links: [number, string][], more: Partial<InodeLine> = {}):
  InodeLine {
    // Numbers beyond 32 bits come last, so a parent can have a higher number than its child.
    this.nextIno += 1 + this.random(3);
    const ino = this.nextIno + (this.random(8) === 0 ? 2 ** 33 : 0);
    const hasStat = [FILE >> 12, DIR >> 12].includes(mode >> 12);
    return this.put(inode(ino, mode, links, {
      uid: this.pick([0, 1000, 70_000, 2 ** 32 - 2]), gid: 1 + this.random(2 ** 31),
      atime: this.time(), mtime: this.time(), ctime: this.time(),
      ...hasStat ? { crtime: this.time(), project: this.project() } : { listsHidden: true },
      ...more }), fate);
  }

  private project(): bigint {
    return this.hasProjects ? this.pick([0n, 7n, 2n ** 63n + 5n]) : 0n;
  }

  private addLedgers(): void {
    const model = this.old.findLast(({ links }) => /^\d{18,20}$/.test(String(links[0]?.name)));
    const { dir, name } = model?.links[0] as InodeLine['links'][number];
    const kinds = ['whole', 'second', 'repacked', 'purged', 'missing', 'mirrored'] as const;

    for (const [i, kind] of kinds.entries()) {
      const id = BigInt(name.toString()) - 256n * BigInt(i + 1);
      // The first member of the special containers is the one that is gone.
      this.containers.set(kind, { id, end: BLOCK });
      const gaps = kind === 'repacked' ? [[0, BLOCK]] : [];
      const size = CONTAINER_BYTES - BLOCK * gaps.length;
      const key = `c/${id}.${this.bytes(8).toString('hex')}.tar`;
      if (kind !== 'missing') {
        fs.writeFileSync(join(this.target, key), '');
        fs.truncateSync(join(this.target, key), size);
      }

      const now = Date.now();
      const copy =
        { size, sha256: zerosHash(size), gaps, cold: false, written: now, verified: now };
      const xattrs = [json(`${ARC}copy.${kind === 'mirrored' ? 'former' : 'near'}:${key}`, copy),
        json(`${ARC}done`, { since: now }), json(`${ARC}want.near`, {})];
      const marks = json(`${ARC}purged.${now + 60_000}.0`, { members: [0, 1] });
      if (kind === 'purged') xattrs.push(marks);
      this.put({ ...model as InodeLine, ino: ++this.nextIno, xattrs,
        links: [{ dir, name: Buffer.from(String(id)) }] }, 'renumbered');
    }
  }

  private segment(kind: ContainerKind, offset: number, length: number, isGone = false): Segment {
    const container = this.containers.get(kind) as { id: bigint; end: number };
    const at = isGone ? 0 : container.end;
    container.end += length;
    return { offset, length, container: container.id, at, sha256: zerosHash(length) };
  }

  /** The fields of a file whose contents have a copy. */
  private copied(size: number, segments: Segment[], more: Partial<FileRecord> = {}):
  Pick<InodeLine, 'size' | 'version' | 'dataSeq' | 'mtime' | 'xattrs'> {
    const version = more.version ?? this.pick([3n, 77n, 2n ** 60n + 9n]);
    const [dataSeq, mtime] = [BigInt(1 + this.random(5000)), more.mtimeNs ?? this.time()];
    const record = { version, generation: 0, size, dataSeq, mtimeNs: mtime, segments, ...more };
    const xattrs = xattrsOfRecord(record).map(({ name, value }) => xattr(name, value));
    return { size: BigInt(size), version, dataSeq, mtime, xattrs };
  }

  private small(kind: ContainerKind = 'whole', more: Partial<FileRecord> = {}, isGone = false):
  ReturnType<Generator['copied']> {
    const size = 1 + this.random(BLOCK);
    return this.copied(size, [this.segment(kind, 0, size, isGone)], more);
  }

  private contents(): Partial<InodeLine> {
    switch (this.random(7)) {
      case 0:
        return { version: BigInt(this.random(3)), dataSeq: 9n };
      case 1: {
        // One hole is in the line, and two are outside the segments.
        const segments = [this.segment('whole', BLOCK, 3 * BLOCK),
          this.segment('second', 2 ** 33, 100)];
        return { ...this.copied(2 ** 33 + 5 * BLOCK + 1, segments), holes: [[8192n, 4096n]] };
      }
      case 2: {
        const earlier = this.small('second', { version: 2n });
        const own = this.small();
        return { ...own, xattrs: [...earlier.xattrs, ...own.xattrs] };
      }
      case 3: {
        // fallocate has changed the version and the size, and left the data.
        const own = this.small();
        return { ...own, version: own.version + 1n, size: own.size + 10_000n };
      }
      default:
        return this.small(this.pick(['whole', 'repacked', 'purged', 'mirrored']));
    }
  }

  private xattrs(mode: number): Xattr[] {
    const [isFile, isDirectory] = [mode >> 12 === 8, mode >> 12 === 4];
    const uid = this.pick([0, 1000, 1001]);
    const all = [xattr('trusted.t\xe9', this.bytes(5)), xattr('security.label', 'x'),
      xattr(`scoutfs.hide.srch.tag.${this.random(3)}`, ''), xattr(`${ARC}no_room`, '{}')];
    if (isFile || isDirectory) {
      all.push(xattr('user.empty', ''), xattr('user.long', this.bytes(870 + this.random(30))),
        xattr('user.longer', this.bytes(this.random(5000))),
        json(`scoutfs.hide.srch.arc.pin.${uid}`, { since: 1, until: null, bytes: 1, next: '3' }));
    }
    if (mode !== SYMLINK) all.push(xattr('system.posix_acl_access', aclOf(mode, uid)));
    if (isDirectory) all.push(xattr('system.posix_acl_default', aclOf(0o750, uid)));
    if (isFile) all.push(json('scoutfs.hide.srch.arc.request.1002', { since: 1 }));
    return all.filter(() => this.random(5) === 0);
  }

  private name(): string {
    const length = this.pick([1, 8, 8, 240]);
    return `${this.bytes(length).toString('latin1').replace(/[\0/]/g, '_')}${this.nextIno}`;
  }

  private addRandomTree(): InodeLine[] {
    const dirs = [1];
    const others: InodeLine[] = [];
    for (let i = 0; i < RANDOM_INODES; i++) {
      const type = this.pick([4, 4, 8, 8, 8, 8, 8, 8, 8, 10, 10, 1, 2, 6, 12]);
      const mode = type === 10 ? SYMLINK : (type << 12) | this.random(0o10000);
      const links = Array.from({ length: type === 8 ? this.pick([1, 1, 1, 2, 4]) : 1 },
        (_, nr): [number, string] => [this.pick(dirs), `${this.name()}-${nr}`]);

      const more: Partial<InodeLine> = type === 8 ? this.contents() : {};
      if (type === 8) more.retention = this.hasProjects && this.random(4) === 0;
      if (type === 10) more.target = Buffer.alloc(this.pick([1, 895, 896, 4095]), `t${i}/`);
      if (type === 2 || type === 6) more.rdev = BigInt(this.random(2 ** 32));
      more.xattrs = [...more.xattrs ?? [], ...this.xattrs(mode)];

      const line = this.add('plain', mode, links, more);
      if (type === 4) dirs.push(line.ino);
      else others.push(line);
    }
    return others;
  }

  /** A later line replaces an earlier one, also within a part. */
  private change(line: InodeLine): void {
    const choice = this.random(10);
    if (choice === 0) this.remove(line);
    if (choice === 1) this.put({ ...line, gid: 1 }, 'plain');
    if (choice === 1 || choice === 2) {
      this.put({ ...line, gid: 2, links: [{ dir: 1, name: Buffer.from(`moved${line.ino}`) }] },
        'plain');
    }
  }

  /** Written offline, it has its setgid bit and default ACL before the mount adds entries. */
  private parentOfResidue(parent: number, name: string, more: Partial<InodeLine> = {}): number {
    const xattrs = [xattr('system.posix_acl_default', aclOf(0o550, 1000))];
    return this.add('plain', DIR | 0o2000, [[parent, name]], { ...more, xattrs }).ino;
  }

  /** @returns what happens in the last part */
  private addLosses(): () => void {
    const hourAgo = BigInt(Date.now() - 3_600_000) * 1_000_000n;
    const past = { crtime: hourAgo, ctime: hourAgo, uid: 1000 };
    const top = this.add('plain', DIR, [[1, 'losses']], past).ino;
    const dir = (name: string): number => this.parentOfResidue(top, name, past);
    const file = (fate: Fate, parent: number, name: string, more: Partial<InodeLine>): InodeLine =>
      this.add(fate, FILE, [[parent, name]], { ...past, ...more });
    const at = (seconds: bigint): ReturnType<Generator['small']> =>
      this.small('whole', { mtimeNs: hourAgo + seconds * 1_000_000_000n, version: 3n });

    const [packed, db, gone] = [dir('packed'), dir('db'), dir('gone')];
    const original = file('renumbered', packed, 'log', at(1n));
    file('plain', packed, 'sibling', at(1n));

    // A newer journal of an older database, the reverse, and a pair that is intact.
    const older =
      [file('renumbered', db, 'a.db', at(1n)), file('renumbered', db, 'b.db-wal', at(1n))];
    const newer = [file('plain', db, 'a.db-wal', at(2n)), file('plain', db, 'b.db', at(2n))];
    file('plain', db, 'c.db', at(1n));
    file('plain', db, 'c.db-wal', at(2n));

    // A file of the newest part has outlived the purge, but an earlier version has not.
    file('renumbered', gone, 'outlived', this.small('purged', {}, true));
    const member = { ...this.segment('purged', 0, 10), at: 1 };
    older.push(file('renumbered', gone, 'purged', this.copied(10, [member], { version: 3n })));
    file('renumbered', gone, 'dropped', this.small('repacked', {}, true));
    file('renumbered', gone, 'missing', this.small('missing'));
    file('renumbered', gone, 'inconsistent', this.small('whole', { inconsistentMs: 1 }));
    this.add('renumbered', FILE, [[gone, 'link'], [db, 'link']], this.small('missing'));

    const [kept, own] = [this.small('second', { version: 3n }),
      this.small('whole', { version: 3n, generation: 1 })];
    const mark = json(CONFLICT, { since: 1, kept: [recordName({ version: 3n, generation: 0 })] });
    file('renumbered', gone, 'conflict', { ...own, xattrs: [...kept.xattrs, ...own.xattrs, mark] });

    return () => {
      const now = BigInt(Date.now() - 1000) * 1_000_000n;
      const uncopied = { size: 100n, version: 9n, dataSeq: 9000n, mtime: now, ctime: now };
      file('renumbered', packed, 'log.gz', { ...uncopied, crtime: now });
      this.remove(original);
      for (const line of older) this.put({ ...line, ...uncopied }, 'renumbered');
      for (const line of newer) {
        this.put({ ...line, ...this.small('whole', { mtimeNs: now + 1n, version: 4n }) }, 'plain');
      }
    };
  }

  /** @returns what happens in the last part */
  private addStrays(): () => void {
    const dir = (fate: Fate, parent: number, name: string): InodeLine =>
      this.add(fate, DIR, [[parent, name]]);
    const file = (fate: Fate, ...links: [number, string][]): InodeLine =>
      this.add(fate, FILE, links, this.small());

    const lostAndFound = this.random(2) === 0 ? file('renumbered', [1, 'lost+found']) : null;
    const earlier = this.parentOfResidue(1, lostAndFound ? 'lost+found.1' : 'lost+found');
    file('plain', [earlier, 'earlier']);

    const top = dir('plain', 1, 'strays').ino;
    const sibling = file('plain', [top, 'sibling']);
    file('renumbered');
    file('renumbered', [top, '..'], [top, 'safe']);
    file('renumbered', [999, 'no directory'], [top, 'second name']);
    file('renumbered', [sibling.ino, 'below a file']);
    file('renumbered', [top, 'twice'], [top, 'twice']);

    const ring = dir('renumbered', top, 'ring');
    const inner = dir('renumbered', ring.ino, 'inner');
    file('renumbered', [inner.ino, 'in a cycle']);
    file('renumbered', [top, 'disputed']);
    file('renumbered', [dir('renumbered', top, 'replaced').ino, 'child']);

    return () => {
      this.put({ ...ring, links: [{ dir: inner.ino, name: Buffer.from('ring') }] }, 'renumbered');
      file('renumbered', [top, 'disputed']);
      file('renumbered', [top, 'replaced']);
    };
  }

  /** The mount changes or refuses something of each. A directory keeps its number all the same. */
  private addOddLines(): void {
    const top = this.parentOfResidue(1, 'odd');
    const odd = (mode: number, more: Partial<InodeLine>): InodeLine =>
      this.add(mode === DIR ? 'plain' : 'renumbered', mode, [[top, this.name()]], more);
    const target = Buffer.from('target');

    for (const each of [xattr('scoutfs.totl.t.1.2.3', '5'), xattr('scoutfs.indx.i.1.2', ''),
      xattr('system.posix_acl_access', aclOf(0o111, 5)), xattr('unknown.name', '1')]) {
      odd(FILE, { xattrs: [each] });
      this.add('plain', FILE, [[odd(DIR, { xattrs: [each] }).ino, 'child']], this.small());
    }
    odd(FILE, { ...this.small(), incomplete: true });
    odd(DIR, { incomplete: true });
    odd(FILE, { size: 8192n, version: 5n, holes: [[0n, 8192n]] });
    odd(SYMLINK, { target, xattrs: [xattr('user.refused', '1')] });
    odd(0o120700, { target });
    this.add('renumbered', SYMLINK, [[top, 'one'], [1, 'other']], { target });
  }
}

export function generate(target: string, seed: number, hasProjects: boolean): Facts {
  const generator = new Generator(target, seed, hasProjects);
  generator.run();

  const withFate = (wanted: Fate): InodeLine[] =>
    [...generator.facts.values()].filter(({ fate }) => fate === wanted).map(({ line }) => line);
  return { plain: withFate('plain').map(encodeLine), generatedMs: Date.now(),
    renumbered: withFate('renumbered').map(({ ino }) => ino) };
}
