/** A policy drops a key only after the headers of the catalogue and the dumps show it unneeded. */
import { hash } from 'node:crypto';
import t from 'tap';
import { dumpKeyOf, encodeDump } from '../../host/archiver/store/dumps.js';
import { KEYS } from './codec_rig.js';
import { ON_DEMAND, Scene } from './scene.js';

const [A, B, C] = KEYS;
type Key = typeof KEYS[number];

function policy(writer: Key, trusted?: Key, identity = '/id'): string {
  return `targets: {near: {folder: /n, identity: ${identity}, encrypt: [${writer.recipient}, ${
    B.recipient}]${trusted ? `, trust: ${trusted.recipient}` : ''}}}\n${ON_DEMAND}`;
}

async function site(): Promise<Scene> {
  const s = await Scene.start(policy(A));
  s.secrets.set('/id', `${A.identity}\n${C.identity}`);
  s.secrets.set('/new', C.identity);
  return s;
}

async function writeParts(s: Scene, ...dirs: string[]): Promise<void> {
  for (const dir of dirs) {
    s.mount.mkdir(dir);
    await s.once();
  }
}

function freeze({ near }: Scene, keys: RegExp): void {
  for (const [key, object] of near.objects) if (keys.test(key)) object.state = 'cold';
}

function writeDump(s: Scene): Promise<void> {
  return s.with(async ({ targets, archive, random }) => {
    const target = targets.get('near');
    const data = Buffer.from('dump');
    const sha256 = hash('sha256', data);
    const key = dumpKeyOf(target, '1-20260101T000000Z.dump', sha256);
    await target.io.put(key, encodeDump(target, archive.id, { key, sha256 }, [data], random));
  });
}

void t.test('a key stays while the catalogue is cold', async (t) => {
  const s = await site();
  await writeParts(s, 'a');
  freeze(s, /^n\/\d/);
  await t.rejects(s.setPolicy(policy(C)), new RegExp(`cannot read .* ${A.recipient} in trust`));
  await t.rejects(s.setPolicy(policy(C, A, '/new')), /cannot read .* keep the old identity/);

  s.secrets.set('/id', C.identity);
  await t.rejects(s.setPolicy(policy(C, A)), /cannot read .* keep the old identity/);

  s.secrets.set('/id', `${A.identity}\n${C.identity}`);
  await t.resolves(s.setPolicy(policy(C, A)));
  await t.rejects(s.setPolicy(policy(C, A, '/new')), /cannot read .* keep the old identity/);
});

void t.test('a key stays while only a dump needs it', async (t) => {
  const s = await site();
  await writeDump(s);
  await t.rejects(s.setPolicy(policy(C)), /add it to trust.*\.dump\.age/);
  await t.rejects(s.setPolicy(policy(C, A, '/new')), /add the identity of.*\.dump\.age/);

  await s.setPolicy(policy(C, A));
  t.match((await s.status()).targets[0]?.keys?.needs,
    [{ recipients: [A.recipient, B.recipient].sort(), dumps: 1 }]);

  freeze(s, /^d\//);
  await t.rejects(s.setPolicy(policy(C)), /cannot read/);
  for (const key of s.near.objects.keys()) if (key.startsWith('d/')) s.near.objects.delete(key);
  await t.resolves(s.setPolicy(policy(C, undefined, '/new')));
});

void t.test('a key stays while only a part in the middle needs it', async (t) => {
  const s = await site();
  await writeParts(s, 'a');
  await s.setPolicy(policy(C, A));
  await writeParts(s, 'b');
  await s.setPolicy(policy(A, C));
  await writeParts(s, 'c');

  s.secrets.set('/id', A.identity);
  await t.rejects(s.setPolicy(policy(A)), /add the identity of/);
});
