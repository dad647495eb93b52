/** A user's errors and output reveal no hidden path, no target and no other file's bytes. */
import t from 'tap';
import { catalogueFacts } from '../../../host/admin/operations/catalogue_facts.js';
import { realFileSystem } from '../../../host/archiver/restore/directory.js';
import type { TreeDirectory } from '../../../host/archiver/restore/tree.js';
import type { Call } from '../../../host/archiver/restore/user/calls.js';
import { CurrentPermissions } from '../../../host/archiver/restore/user/current_permissions.js';
import { remoteFileSystem } from '../../../host/archiver/restore/user/remote_tree.js';
import { ServedTree } from '../../../host/archiver/restore/user/served_tree.js';
import { TargetError } from '../../../host/archiver/targets/target.js';
import { catalogueJson } from '../../../host/cli/archive/recovery.js';
import { printVersions } from '../../../host/cli/archive/versions.js';
import type { Args, CommandIo } from '../../../host/cli/command.js';
import { asScoutfsError, errnoError, publicError } from '../../../host/observe/errors.js';
import { DIR, deleted, inode, keyOf, line } from '../catalogue/crafted.js';
import type { Options } from '../restore/archive.js';
import { Archive, archived, sourceOf } from '../restore/archive.js';
import { SimCluster } from '../sim_cluster.js';
import { OWN, PRIVATE_DIR, asBob, dir, sizes } from './crafted_access.js';
import { BOB } from './in_process.js';

/** Restores through the calls to a user's process. @param onWrite sees the data that it gets */
function throughCalls(onWrite: (bytes: Uint8Array) => void, log?: string[]): Options {
  const tree = new ServedTree(realFileSystem, () => undefined);
  const call = async (method: keyof ServedTree, ...args: unknown[]): Promise<unknown> => {
    if (method === 'write') onWrite(args[1] as Uint8Array);
    return await (tree[method] as (...all: unknown[]) => Promise<unknown>)(...args);
  };
  return asBob({ args: { fileSystem: remoteFileSystem(call as Call<ServedTree>, BOB.uid) } }, log);
}

t.test('a hidden path gives the same output as a missing one', async (t) => {
  const outputs = [];
  for (const name of ['guess', 'other']) {
    const a = new Archive(t);
    a.part([dir(PRIVATE_DIR), line(3, DIR, [[2, name]]), line(4, DIR, [[2, `${name}.old`]])]);
    a.part([dir(PRIVATE_DIR), deleted(4)]);
    const { report, chain, removed, omitsDeleted } =
      await a.restore(['d/guess', 'd/guess.old'], asBob());
    outputs.push([report.toJson(), chain.head.number, removed, omitsDeleted, a.err,
      await sizes(a, 'd/guess').catch((e: unknown) => asScoutfsError(e).message)]);
  }
  t.strictSame(outputs[0], outputs[1]);
});

t.test('the JSON for a user lacks the error of a target that cannot be listed', async (t) => {
  const [a, log] = [new Archive(t), [] as string[]];
  const [segment] = await a.pack([a.near], 'data');
  a.part([archived(2, [[1, 'f']], segment)]);
  a.far.failing = 'refused';

  const results: unknown[] = [];
  const io = { out: () => undefined, result: (value: unknown) => results.push(value) };
  await using recovery = await a.open(asBob({}, log));
  await printVersions({} as Args, io as unknown as CommandIo, recovery, [sourceOf('f')], null);
  await using snapshot = await recovery.load();
  results.push(catalogueJson(catalogueFacts(recovery), snapshot));

  const redacted = { unreachable: ['a target is unreachable'] };
  t.match(results, [redacted, redacted]);
  t.notMatch(JSON.stringify(results) + a.err, /injected failure/);
  t.match(log.join(), /target far: .*injected failure/);
});

t.test("a target's error goes to the log only", async (t) => {
  const [a, log] = [new Archive(t), [] as string[]];
  const [text] = await a.pack([a.near], 'text');
  a.part([archived(3, [[1, 'f']], text)]);
  a.near.objects.get('c/1.00.tar')?.bytes.fill(0);
  t.equal((await a.restore('f', asBob({}, log))).status, 1);
  t.match(a.err, /f: no readable copy: ask root/);
  t.notMatch(a.err, 'near');
  t.match(log.join(), /target near: .*SHA-256/);
});

t.test("a target's refusal of a catalogue part goes to the log only", async (t) => {
  const [a, log] = [new Archive(t), [] as string[]];
  const own = line(3, DIR, [[2, 'own']], { uid: BOB.uid });
  a.part([dir(DIR), own]);
  a.part([dir(DIR)], { targets: [a.near] });
  a.part([dir(DIR), own]);
  a.part([dir(DIR), deleted(3)]);
  a.part([dir(DIR)], { base: 5 });
  a.near.onStep = ({ op, key }) => {
    if (op === 'get' && key === keyOf(2)) throw new TargetError('refused', 'near', 'secret key');
  };

  const { report } = await a.restore(['d/own', 'd/other'], asBob({}, log));
  t.match(a.err, /d\/own: .*ask root/);
  t.notMatch(JSON.stringify(report.toJson()) + a.err, 'secret key');
  t.match(log.join(), /catalogue part 2 cannot be read: target near: secret key/);
});

t.test('a user gets no bytes from a guessed offset in a repacked container', async (t) => {
  const [a, large] = [new Archive(t), (text: string): Buffer => Buffer.alloc(9 << 20, text)];
  const [, own, secret] = await a.pack([a.near], 'x'.repeat(1 << 20), large('own'), large('secret'));
  a.part([archived(3, [[1, 'f']], own, OWN)]);
  // No ledger names the new object yet, and the old one is corrupt.
  await a.copy(1n, a.near, '01', [own, secret]);
  a.near.objects.get('c/1.00.tar')?.bytes.fill(0);
  const hasSecret: boolean[] = [];
  await a.restore('f', throughCalls((b) => hasSecret.push(Buffer.from(b).includes('secret'))));
  t.strictSame(new Set(hasSecret), new Set([false]));
});

t.test('an exceeded quota ends the restore, and an internal error goes to the log', async (t) => {
  const [a, log] = [new Archive(t), [] as string[]];
  const [text] = await a.pack([a.near], 'text');
  a.part([archived(3, [[1, 'f']], text)]);
  await t.rejects(a.restore('f', throughCalls(() => { throw publicError('EDQUOT', 'quota'); })),
    { message: /^quota; run the same command again/, data: { isPublic: true } });
  await a.restore('f', throughCalls(() => { throw errnoError('EIO', '/secret/path'); }, log));
  t.match(a.err, /^f: ask root/m);
  t.match(log.join(), '/secret/path');
});

t.test('a mount that denies root hides its path, and fails nothing else', async (t) => {
  const root = { openEntry: () => Promise.reject(errnoError('EACCES')) };
  const volume = new SimCluster(new Archive(t).clock).mount().volume();
  const current = new CurrentPermissions(BOB, volume, root as unknown as TreeDirectory);
  t.equal(await current.rights(inode(99, DIR, []), [Buffer.from('sshfs')]), 0);
});
