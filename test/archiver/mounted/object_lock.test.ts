/**
 * Object Lock on MinIO. Every object is deleted and overwritten with the agent's own key, and
 * `rebuild` must return every file from each target alone. The default run rebuilds only from
 * the encrypted one.
 */
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import t from 'tap';
import type { Locks } from '../../../host/archiver/targets/object_lock.js';
import { locksOf } from '../../../host/archiver/targets/object_lock.js';
import { children, field } from '../../../host/archiver/targets/s3_client.js';
import { collect } from '../../../host/archiver/targets/target.js';
import { ArchiveRig } from '../catalogue/rig.js';
import { describeTree, makeTree } from '../catalogue/tree.js';
import { KEYS } from '../codec_rig.js';
import { MIB, listed, outcome, targetOf, toArray } from '../conformance.js';
import type { Minio } from '../../lib/minio.js';
import { MINIO_KMS_KEY, skipWithoutMinio, startMinio } from '../../lib/minio.js';
import { nightly, skipWithoutFuse } from '../../lib/mounted.js';

const JUNK = [Buffer.from('junk')];

async function versionsOf({ client }: Minio, prefix: string): Promise<[string, string][]> {
  const page = await client.call({ method: 'GET', key: null, query: { versions: '', prefix } },
    'ListVersionsResult');
  return [...children(page, 'Version'), ...children(page, 'DeleteMarker')]
    .map((entry) => [field(entry, 'Key'), field(entry, 'VersionId')]);
}

/** @returns the keys of the versions that could be deleted */
async function wipe(minio: Minio, prefix: string, last: 'PUT' | 'DELETE'): Promise<string[]> {
  const deleted: string[] = [];
  for (const [key, versionId] of await versionsOf(minio, prefix)) {
    await minio.client.call({ method: 'DELETE', key, query: { versionId } })
      .then(() => deleted.push(key), () => null);
    for (const method of ['PUT', 'DELETE', last] as const) {
      await minio.client.call({ method, key, ...method === 'PUT' && { body: JUNK } });
    }
  }
  return deleted;
}

t.test('Object Lock', { skip: skipWithoutFuse() || skipWithoutMinio() }, async (t) => {
  const minio = await startMinio(t);
  const open = (prefix: string, settings: string) => {
    const target = targetOf(minio.target(prefix, settings));
    t.teardown(() => { target.close(); });
    return target;
  };

  await t.test('rebuild returns every file of a wiped bucket', async (t) => {
    const rig = new ArchiveRig('object-lock');
    t.teardown(() => { rig.end(); });
    const identity = join(rig.dir, 'identity');
    writeFileSync(identity, KEYS[0].identity, { mode: 0o600 });
    const targets = {
      plain: minio.target('plain', `lock: 30d, confirm: checksum, sse: aws:kms, sse_key: ${MINIO_KMS_KEY}`),
      secret: minio.target('secret', `lock: 30d, identity: ${identity}, `
        + `encrypt: [${KEYS[0].recipient}, ${KEYS[1].recipient}]`),
    };
    await rig.wipe();
    rig.writePolicy(targets);
    rig.mustArchive('init', '--no-encrypt', rig.policy);
    await makeTree(rig.mnt, MIB);
    rig.mustArchive('run', '--once');
    // This multipart upload follows the pass that extends locks, so it must lock itself.
    writeFileSync(join(rig.mnt, 'later'), Buffer.alloc(17 * MIB, 'later'));
    rig.mustArchive('run', '--once');
    const expected = await describeTree(rig.mnt, { data: true });
    const head = await minio.client.call({ method: 'HEAD', key: 'plain/README.txt' });
    t.equal(head.header('x-amz-server-side-encryption'), 'aws:kms');

    for (const [name, last] of [['plain', 'DELETE'], ['secret', 'PUT']] as const) {
      t.strictSame(await wipe(minio, `${name}/`, last), [], `every object of ${name} is locked`);
      if (name === 'plain' && !nightly()) continue;

      await rig.wipe();
      rig.writePolicy({ [name]: targets[name].replace('lock: 30d,', '') });
      t.match(rig.archive('rebuild', rig.policy).err, /no archive found.*lock/);
      rig.writePolicy({ [name]: targets[name] });
      t.match(rig.mustArchive('rebuild', rig.policy), { missing_copies: 0 });
      rig.mustArchive('takeover');
      t.match(rig.archive('run', '--once'), { status: 0, err: /later versions hide \d+ objects/ });
      t.strictSame(await rig.withAgent(() => describeTree(rig.mnt, { data: true })), expected);
    }
  });

  await t.test('a lock is extended, and never shortened', async (t) => {
    const target = open('extend', 'lock: 1d, lock_mode: governance');
    for (const key of ['c/a', 'c/b']) await target.put(key, [Buffer.from('first')]);
    await wipe(minio, 'extend/', 'DELETE');
    for (const settings of ['lock: 5d', 'lock: 2d', 'lock: 2d, lock_mode: governance']) {
      const locks = locksOf(open('extend', settings)) as Locks;
      await locks.extend('c/a');
      t.equal(Math.round((await locks.lockedUntilMs('c/a') - Date.now()) / 86_400_000), 10);
    }
    t.match(await outcome(target.delete('c/a')), /^refused: .*is locked until/);
    t.equal(String(await collect(target.get('c/a', { offset: 1, length: 3 }))), 'irs');
    t.strictSame(await toArray(target.list('c/', 'c/a')), [{ key: 'c/b', size: 5 }]);
  });

  await t.test('a deletion leaves no version once the lock has ended', async (t) => {
    const [target, reader] = [open('expire', 'lock: 2s'), open('expire', 'lock: 2s')];
    for (const key of ['c/a', 'n/index1']) await target.put(key, JUNK);
    await reader.stat('n/index1');
    await target.delete('n/index1');
    t.match(await outcome(collect(reader.get('n/index1'))), /^missing/);
    await wipe(minio, 'expire/', 'PUT');
    await sleep(Math.max(0, await (locksOf(target) as Locks).lockedUntilMs('c/a') - Date.now()) + 50);
    await target.delete('c/a');
    t.strictSame([await listed(target, ''), await versionsOf(minio, 'expire/')], [[], []]);
  });
});
