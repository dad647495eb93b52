/** What a view says when it starts, and what a target that is silent or down costs its readers. */
import t from 'tap';
import type { Test } from 'tap';
import { TargetError } from '../../../host/archiver/targets/target.js';
import { ViewSource } from '../../../host/archiver/view/source.js';
import { silentLog } from '../../../host/observe/log.js';
import { SimClock } from '../../lib/simclock.js';
import { keyOf } from '../catalogue/crafted.js';
import type { MemoryTarget } from '../memory_target.js';
import { Archive, archived } from '../restore/archive.js';
import { Reader, uncounted } from './contents_rig.js';

const FEW_SECONDS_MS = 6000;
const PROMPT_MS = 500;
const IDLE_MS = 12_000;

/** Part N is written at second N, and adds the file fN. */
async function addFile(a: Archive, targets = [a.near, a.far]): Promise<void> {
  const nr = a.parts + 1;
  const [segment] = await a.pack(targets, `text ${nr}`);
  a.part([archived(1 + nr, [[1, `f${nr}`]], segment)], { targets });
}

async function archiveOf(t: Test, parts: number): Promise<Archive> {
  const a = new Archive(t);
  while (a.parts < parts) await addFile(a);
  return a;
}

async function openSource(t: Test, a: Archive, clock = new SimClock()): Promise<ViewSource> {
  const effects = { clock, ...uncounted(a) };
  const recovery = await clock.until(a.open({ failsOverEarly: true, effects }));
  const source = await clock.until(ViewSource.open(recovery.policy,
    { clock, log: silentLog, live: null, openTargets: () => Promise.resolve(recovery) }));
  t.teardown(() => clock.until(source[Symbol.asyncDispose]()));
  return source;
}

/** Each request fails after the timeout of an S3 target. */
function silence(target: MemoryTarget, clock: SimClock): void {
  target.failing = null;
  target.onStep = async () => {
    await clock.sleep(60_000);
    throw new TargetError('down', target.name, 'no progress for 60 s');
  };
}

/** @returns how long it takes to read fN */
async function readMs(t: Test, r: Reader, nr: number): Promise<number> {
  const startMs = r.clock.monotonicMs();
  t.equal(await r.cat(`f${nr}`), `text ${nr}`);
  return r.clock.monotonicMs() - startMs;
}

for (const name of ['near', 'far'] as const) {
  for (const fault of ['silent', 'down']) {
    void t.test(`target ${name} is ${fault}: it delays one read, and is used again`, async (t) => {
      const a = await archiveOf(t, 12);
      await a.index();
      const r = await Reader.ofArchive(t, a, { effects: uncounted(a) });
      if (fault === 'down') a[name].failing = 'down';
      else silence(a[name], r.clock);

      for (let nr = 1; nr <= 12; nr++) {
        await r.clock.advance(IDLE_MS);
        const ms = await readMs(t, r, nr);
        t.ok(ms <= (nr === 1 ? FEW_SECONDS_MS : PROMPT_MS), `read ${nr} takes ${ms} ms`);
      }

      await addFile(a, [a[name === 'near' ? 'far' : 'near']]);
      await r.clock.advance(5000);
      await r.open('f1');
      t.equal(await r.cat('f13'), 'text 13', 'a part of the other target counts within 5 s');

      Object.assign(a[name], { failing: null, onStep: null });
      await addFile(a, [a[name]]);
      await r.clock.advance(60_000);
      await r.open('f1');
      t.equal(await r.cat('f14'), 'text 14');
    });
  }

  void t.test(`a view starts while target ${name} is silent`, async (t) => {
    const [a, clock] = [await archiveOf(t, 2), new SimClock()];
    silence(a[name], clock);
    const source = await openSource(t, a, clock);
    t.ok(clock.monotonicMs() <= FEW_SECONDS_MS, `after ${clock.monotonicMs()} ms`);
    t.match(a.err, `target ${name}: does not respond`);

    await t.resolves(clock.until(source.requireUpTo(1500)));
    await t.rejects(clock.until(source.requireUpTo(2500)),
      { errno: 'EIO', message: /may have newer catalogue parts/ });
  });
}

void t.test('a slow target is waited for, once it has replied or if it is alone', async (t) => {
  const a = await archiveOf(t, 1);
  const r = await Reader.ofArchive(t, a, { effects: uncounted(a) });
  a.far.onStep = async ({ op, phase }) => {
    if (op === 'list' && phase === 'begin') await r.clock.sleep(7000);
  };
  const reachable = async (): Promise<string[]> => {
    await r.clock.advance(IDLE_MS);
    return (await r.clock.until(r.history.refresh())).store.reachable.map(({ name }) => name);
  };

  await reachable();
  t.strictSame(await reachable(), ['near', 'far']);
  a.far.failing = 'down';
  t.strictSame(await reachable(), ['near']);
  [a.near.failing, a.far.failing] = ['down', null];
  t.strictSame(await reachable(), ['far']);
});

void t.test('a target that is slow only to list all parts stays reachable', async (t) => {
  const [a, clock] = [await archiveOf(t, 2), new SimClock()];
  const list = a.far.list.bind(a.far);
  a.far.list = async function* (prefix, after) {
    await clock.sleep(after === undefined ? 7000 : 200);
    yield* list(prefix, after);
  };
  const { history: { recovery } } = await openSource(t, a, clock);
  await clock.advance(IDLE_MS);

  for (const from of [2, 0, 2, 0]) {
    const { unreachable } = await clock.until(recovery.targets.list(recovery.store.archive, from));
    t.strictSame(unreachable, [], `from part ${from}`);
    await clock.advance(IDLE_MS);
  }
});

void t.test('a view waits for a slow target if the other one has no part yet', async (t) => {
  const [a, clock] = [new Archive(t), new SimClock()];
  await addFile(a, [a.far]);
  const owner = 'n/owner.1.1.0123456789abcdef.1.0.forever.0.0.none.0123456789abcdef';
  a.near.objects.set(owner, { bytes: Buffer.alloc(0), state: 'warm' });
  a.far.onStep = async ({ op }) => { if (op === 'list') await clock.sleep(7000); };

  const { history } = await openSource(t, a, clock);
  t.equal((await history.listing.select()).number, 1);
});

void t.test('a corrupt newest part is not reported as a fork', async (t) => {
  const a = await archiveOf(t, 3);
  for (const target of [a.near, a.far]) target.corrupt(keyOf(3), 100);
  await openSource(t, a);
  t.match(a.err, /latest is unreadable: catalogue part 3 is missing or corrupt/);
  t.notMatch(a.err, /forked/);
});

void t.test('a lost part is named at the start, and in the error of a later time', async (t) => {
  const a = await archiveOf(t, 3);
  for (const { objects } of [a.near, a.far]) objects.delete(keyOf(2));
  const { history } = await openSource(t, a);
  t.match(a.err, /latest is unreadable: catalogue part 2 is missing or corrupt/);
  await t.rejects(history.listing.select(3000), { errno: 'EIO', message: /part 2 is missing/ });
});

void t.test('a new archive is refused with a way out', async (t) => {
  await t.rejects(openSource(t, new Archive(t)), { message: /no catalogue; .*archive run --once/ });
});
