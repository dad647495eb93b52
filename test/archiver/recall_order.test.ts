/** Which target a recall or a repair reads from. */
import t from 'tap';
import { sourcesOf } from '../../host/archiver/keeper/heal.js';
import { parsePolicy } from '../../host/archiver/policy/parser.js';
import { containerOfKey, readLedger } from '../../host/archiver/state/ledger.js';
import { AT_ONCE, Scene, bytesOf } from './scene.js';
import { archived } from './scene_steps.js';

const FAR_FIRST = 'targets: {far: {s3: "http://127.0.0.1/b", keys: /k}, near: {folder: /n}}\n';

/** @returns the targets whose containers the recall of a file has read */
async function sources(policy: string, prepare?: (s: Scene) => void): Promise<string[]> {
  const s = await Scene.start(policy + AT_ONCE);
  await s.write('a');
  await s.once();
  await s.once();
  t.strictSame(s.offline('a'), ['a']);
  prepare?.(s);

  const names = new Set<string>();
  for (const name of ['near', 'far'] as const) {
    s[name].onStep = ({ op, key }) => {
      if (op === 'get' && key.startsWith('c/')) names.add(name);
    };
  }
  s.agent();
  t.ok((await s.read('a')).equals(bytesOf('a')));
  return [...names];
}

void t.test('a directory comes first, unless a rule orders the targets', async (t) => {
  t.strictSame(await sources(FAR_FIRST), ['near']);
  t.strictSame(await sources(`${FAR_FIRST}rules: [{copies: [far, near]}]\n`), ['far']);
  t.strictSame(await sources(FAR_FIRST, (s) => { s.corrupt(s.near, 'a'); }), ['near', 'far']);
});

void t.test('a repair prefers the same target as a recall', async (t) => {
  for (const [rules, first] of [['', 'near'], ['rules: [{copies: [far, near]}]\n', 'far']] as const) {
    const s = await archived(FAR_FIRST + rules + AT_ONCE);
    const names = await s.with(async (ctx) => {
      const ledger = await readLedger(ctx.volume, containerOfKey(s.containers()[0] ?? '') ?? 0n);
      return ledger && sourcesOf(ctx, ledger).map(({ target }) => target);
    });
    t.equal(names?.[0], first);
  }
});

void t.test('the default rule has the same id as in earlier releases', async (t) => {
  const jsonOf = (text: string): string => JSON.stringify(parsePolicy(Buffer.from(text), 'p'));
  t.equal(jsonOf(FAR_FIRST), jsonOf(`${FAR_FIRST}rules: [{copies: [far, near]}]`));
});
