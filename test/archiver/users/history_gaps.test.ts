/** What a user gets if a catalogue part, which may hold a chmod, is missing or unreadable. */
import t from 'tap';
import type { InodeLine } from '../../../host/archiver/catalogue/line.js';
import type { PartEntry } from '../../../host/archiver/catalogue/state.js';
import { StateFiles } from '../../../host/archiver/catalogue/state.js';
import type { KnownParts } from '../../../host/archiver/restore/user/known_parts.js';
import { readKnownParts } from '../../../host/archiver/restore/user/known_parts.js';
import { ALL } from '../../../host/archiver/restore/user/rights.js';
import { State } from '../../../host/archiver/state/state.js';
import { MARKER_KEY } from '../../../host/archiver/targets/marker.js';
import { DIR, deleted, idOf, keyOf, line } from '../catalogue/crafted.js';
import type { Options } from '../restore/archive.js';
import { Archive, archived } from '../restore/archive.js';
import { SimCluster } from '../sim_cluster.js';
import { OWN, PRIVATE, REFUSED, asBob, dir, listed, newChain } from './crafted_access.js';

const UNVERIFIED = /catalogue part \d+ is missing or unreadable, so permissions/;

function corrupt(a: Archive, number: number): void {
  for (const target of [a.near, a.far]) target.objects.get(keyOf(number))?.bytes.fill(0);
}

/** Of a volume with that head. Its entries are confirmed unless they state otherwise. */
async function knownParts(a: Archive, written: number,
  entries: Record<number, Partial<PartEntry>> = {}, floor = 1): Promise<KnownParts> {
  const volume = new SimCluster(a.clock).mount().volume();
  await (await State.create(volume))[Symbol.asyncDispose]();
  await using files = await StateFiles.open(volume);
  await files.update(() => ({ head: idOf(written), next: a.parts + 1, floor }));
  for (let n = floor; n <= written || n in entries; n++) {
    await files.setPart(n, { ids: [idOf(n)], timeMs: 0, size: 1, confirmed: true, ...entries[n] });
  }
  return await readKnownParts(volume);
}

/** Each writes the part with that number, so that its lines cannot be read. */
const FAULTS: Record<string, (a: Archive, number: number, lines: string[]) => void> = {
  corrupt(a, number, lines) {
    a.part(lines);
    corrupt(a, number);
  },
  invalid(a, _, lines) {
    a.part(lines.map((text) => text.slice(0, -1)));
  },
  missing(a, _, lines) {
    a.part(lines, { targets: [] });
  },
};

for (const [fault, writeUnreadable] of Object.entries(FAULTS)) {
  t.test(`a chmod protects a file although its part is ${fault}`, async (t) => {
    const a = new Archive(t);
    const [text] = await a.pack([a.near], 'text');
    a.part([dir(DIR), archived(3, [[2, 'f']], text), archived(4, [[2, 'own']], text, OWN)]);
    writeUnreadable(a, 2, [dir(DIR), archived(3, [[2, 'f']], text, PRIVATE)]);
    const known = await knownParts(a, 2);
    const earlier = (volume = {}): Options => asBob({ atMs: 1000 }, [], volume, known);

    await t.rejects(a.restore('d/f', earlier()), REFUSED);
    t.match(a.err, UNVERIFIED);
    await t.rejects(a.restore('d/never', earlier()), REFUSED);
    t.match(a.err, UNVERIFIED, 'the warning does not reveal whether a path exists');
    await t.rejects(a.restore('d', earlier()), REFUSED);
    await t.rejects(a.versions('d/f', earlier()), /no version can be restored/);

    await a.restore('d/own', earlier());
    t.strictSame(a.files(), { own: 'text' }, 'the volume shows that the directory is open');
    const ofInode = async ({ ino }: InodeLine): Promise<number | null> => (ino === 2 ? null : ALL);
    await t.rejects(a.restore('d/own', earlier({ ofInode })), REFUSED, 'unless it was deleted');
  });

  t.test(`a private file protects its path although its part is ${fault}`, async (t) => {
    const a = new Archive(t);
    const [text] = await a.pack([a.near], 'text');
    a.part([dir(DIR), archived(3, [[2, 'f']], text)]);
    a.part([dir(DIR), deleted(3)]);
    writeUnreadable(a, 3, [dir(DIR), archived(4, [[2, 'f']], text, PRIVATE)]);
    a.part([dir(DIR), deleted(4)]);
    await t.rejects(a.restore('d/f', asBob({ atMs: 1000 })), REFUSED);
  });
}

t.test('an unreadable part restricts the history only until the next base', async (t) => {
  const a = new Archive(t);
  const [text] = await a.pack([a.near], 'text');
  const open = archived(4, [[2, 'open']], text);
  a.part([dir(DIR), archived(3, [[2, 'f']], text), open]);
  a.part([archived(3, [[2, 'f']], text, PRIVATE).slice(0, -1)]);
  a.part([dir(DIR)]);
  a.part([dir(DIR), deleted(3)]);
  a.unwritten.add(text.container);
  a.part([dir(DIR), open], { base: 5 });
  await t.rejects(a.restore('d/f', asBob()), REFUSED, 'part 3 still has the outdated mode');
  t.strictSame(await listed(a), []);
  t.strictSame([(await a.restore('d', asBob())).status, a.files()], [0, { 'd/open': 'text' }]);

  a.part([deleted(2), deleted(4)], { base: 5 });
  t.strictSame([(await a.restore('d', asBob())).status, a.files()], [1, { 'd/open': 'text' }],
    'a removal that began before that base');
  t.match(a.err, /files may be missing; ask root/);
  t.notMatch(a.err, /--at/);
});

t.test('a part that only an unreachable target has does not count as expired', async (t) => {
  const a = new Archive(t);
  const [text] = await a.pack([a.near], 'text');
  a.part([dir(DIR), archived(3, [[2, 'f']], text)]);
  a.part([dir(DIR), deleted(3)]);
  a.part([dir(DIR), archived(4, [[2, 'f']], text, PRIVATE)], { targets: [a.far] });
  a.part([dir(DIR), deleted(4)], { base: 4 });
  a.far.objects.delete(MARKER_KEY);
  await t.rejects(a.restore('d/f', asBob({ atMs: 1000 })), REFUSED);
});

t.test('an interrupted upload and expired parts restrict nothing', async (t) => {
  const a = new Archive(t);
  const [text] = await a.pack([a.near], 'text');
  a.part([dir(DIR), archived(3, [[2, 'f']], text)]);
  a.part([dir(DIR), deleted(3)]);
  corrupt(a, 2);
  a.part([dir(DIR), deleted(3)], { previous: 1 });
  a.part([], { targets: [] });
  a.part([dir(DIR)], { base: 5 });
  await a.restore('d/f', asBob({ atMs: 1000 }));
  t.strictSame(a.files(), { f: 'text' });
  t.notMatch(a.err, UNVERIFIED);
});

/** Each continues a history of two parts. */
type Continuation = (a: Archive) => Promise<KnownParts>;

function withoutPart3(a: Archive): void {
  a.part([], { targets: [] });
  a.part([dir(DIR), deleted(3)], { base: 4 });
}

function withInterimParts(a: Archive, targets = [a.near]): Promise<KnownParts> {
  a.part([dir(DIR)], { targets });
  corrupt(a, 3);
  a.part([dir(DIR)]);
  a.part([dir(DIR)], { previous: 2 });
  return knownParts(a, 5, { 3: { confirmed: false }, 4: { confirmed: false } });
}

const HARMLESS: Record<string, Continuation> = {
  'an interrupted upload of the newest part'(a) {
    a.part([dir(DIR)]);
    corrupt(a, 3);
    return knownParts(a, 2, { 3: { confirmed: false } });
  },
  'a corrupt interim part': (a) => withInterimParts(a),
  'a missing interim part': (a) => withInterimParts(a, []),
  'an expired part during an outage'(a) {
    withoutPart3(a);
    a.far.objects.delete(MARKER_KEY);
    return knownParts(a, 4, { 3: { expired: true } });
  },
  'a part below the floor during an outage'(a) {
    withoutPart3(a);
    a.far.objects.delete(MARKER_KEY);
    return knownParts(a, 4, {}, 4);
  },
};

const RESTRICTING: Record<string, Continuation> = {
  'a corrupt later part of another volume'(a) {
    a.part([dir(DIR)]);
    corrupt(a, 3);
    return knownParts(a, 2);
  },
  'a lost part before the newest base'(a) {
    withoutPart3(a);
    return knownParts(a, 4);
  },
  'the unreachable last part of an adopted chain'(a) {
    a.part([dir(DIR)], { targets: [a.far] });
    a.part([dir(DIR)], newChain(4));
    a.far.objects.delete(MARKER_KEY);
    return knownParts(a, 4, { 3: { confirmed: false, size: undefined } });
  },
};

for (const [what, write] of Object.entries({ ...HARMLESS, ...RESTRICTING })) {
  t.test(`${what} restricts ${what in HARMLESS ? 'nothing' : 'earlier versions'}`, async (t) => {
    const a = new Archive(t);
    const [text] = await a.pack([a.near], 'text');
    a.part([dir(DIR), archived(3, [[2, 'f']], text)]);
    a.part([dir(DIR)]);
    const options = asBob({ atMs: 1000 }, [], { ofSuccessor: async () => ALL }, await write(a));

    if (what in HARMLESS) await a.restore('d/f', options);
    else await t.rejects(a.restore('d/f', options), REFUSED);
    t.strictSame(a.files(), what in HARMLESS ? { f: 'text' } : {});
    t.equal(UNVERIFIED.test(a.err), what in RESTRICTING);
  });
}

t.test("a corrupt part before a rebuild does not deny the user's own files", async (t) => {
  const a = new Archive(t);
  const [text] = await a.pack([a.near], 'text');
  a.part([dir(DIR), archived(3, [[2, 'own']], text, OWN)]);
  a.part([dir(DIR), deleted(3)]);
  a.part([dir(DIR)]);
  corrupt(a, 3);
  a.part([line(9, DIR, [[1, 'd']])], newChain(4));
  const withSuccessor = (rights: number): Options => asBob({ atMs: 1000 }, [],
    { ofInode: async ({ ino }) => (ino === 2 ? null : ALL), ofSuccessor: async () => rights });

  await a.restore('d/own', withSuccessor(ALL));
  t.strictSame(a.files(), { own: 'text' });
  await t.rejects(a.restore('d/own', withSuccessor(0)), REFUSED);
});
