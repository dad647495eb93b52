/** Deletion in a bucket that has versioning, without the `lock` key. */
import assert from 'node:assert';
import t from 'tap';
import { MARKER_KEY } from '../../host/archiver/targets/marker.js';
import { realClock } from '../../host/env/clock.js';
import { listed, outcome, targetOf, toArray } from './conformance.js';
import { LockedBucket } from './locked_bucket.js';
import { errorReply } from './mock_s3.js';
import { setup } from './s3_rig.js';

const BODY = Buffer.from('data');
const DENIED = errorReply(403, 'AccessDenied');

function versioned(...keys: string[]) {
  const bucket = new LockedBucket(realClock);
  for (const key of [MARKER_KEY, ...keys]) bucket.add(key, BODY);

  const target = targetOf('{s3: "http://127.0.0.1/bucket", keys: /keys}', { io: bucket.io });
  const { versions } = target;
  assert(versions);
  const warnings: string[] = [];
  versions.warn = (text) => { warnings.push(text); };
  return { bucket, target, versions, warnings };
}

t.test('only containers and catalogue parts keep their versions', async (t) => {
  const keys = ['c/1', 'n/0001', 'd/1', 'n/index1', 'n/owner1.age', 'probe.1'];
  const { bucket, target, warnings } = versioned(...keys, ...keys, 'd/10');
  for (const key of keys) await target.delete(key);
  t.strictSame(bucket.keys(''), [MARKER_KEY, 'c/1', 'n/0001', 'd/10']);
  t.strictSame(warnings, []);
});

for (const denied of [/^GET .*versions/, /^DELETE .*versionId/]) {
  t.test(`a key that is denied ${denied.source} deletes, with one warning`, async (t) => {
    const { bucket, target, versions, warnings } = versioned('d/1', 'd/2');
    bucket.fault = (request) => (denied.test(request) ? DENIED : null);
    for (const key of ['d/1', 'd/2']) await target.delete(key);
    t.strictSame(await listed(target, 'd/'), []);
    t.equal(warnings.length, 1);
    t.match(warnings[0], /versioning.*s3:DeleteObjectVersion.*lifecycle rule/);
    t.match(await outcome(versions.erase('d/1')), /^refused: .*s3:ListBucketVersions/);
  });
}

t.test('erase finds the versions behind pages of delete markers', async (t) => {
  const { bucket, versions } = versioned('c/1', 'c/1', 'c/10');
  for (let i = 0; i < 20; i++) bucket.add('c/1', null);
  bucket.add('c/2', null);
  t.strictSame((await toArray(versions.list('c/'))).map(({ key }) => key), ['c/1', 'c/10']);

  for (const key of ['c/1', 'c/2', 'c/3']) await versions.erase(key);
  t.strictSame(bucket.keys('c/'), ['c/10']);
});

t.test('erase fails while a version remains, and keeps it hidden', async (t) => {
  const { bucket, target, versions } = versioned();
  bucket.add('c/1', BODY, new Headers({ 'x-amz-object-lock-mode': 'COMPLIANCE',
    'x-amz-object-lock-retain-until-date': '2200-01-01T00:00:00Z' }));
  await target.delete('c/1');
  t.match(await outcome(versions.erase('c/1')), /is locked until 2200-01-01/);
  t.strictSame(await listed(target, 'c/'), []);

  bucket.fault = (request) => (request.startsWith('DELETE') ? { status: 204 } : null);
  t.match(await outcome(versions.erase('c/1')), /still lists the object/);

  bucket.fault = (request) => (request.includes('versions') ? DENIED : null);
  t.match(await outcome(toArray(versions.list('c/'))), /^refused/);
});

t.test('a bucket without versioning needs no listing of versions', async (t) => {
  const { s3, target, target: { versions } } = await setup(t);
  assert(versions);
  for (const reply of [DENIED, errorReply(501, 'NotImplemented'), null]) {
    s3.fault = ({ query }, serve) => (query.has('versions') ? reply ?? serve() : serve());
    for (const key of [MARKER_KEY, 'c/1', 'c/10']) await target.put(key, [BODY]);
    await versions.erase('c/1');
    t.strictSame(await toArray(versions.list('c/')), [{ key: 'c/10', size: BODY.length }]);
  }
});

t.test('the generations of Google Cloud Storage are listed and deleted', async (t) => {
  const { bucket, target, versions, warnings } = versioned();
  let stored = ['c/1', 'c/1', 'c/2', 'd/1', 'd/2', 'n/owner1'].map((key, i) => ({ key, id: i + 1 }));
  bucket.fault = (request) => {
    const query = new URLSearchParams(request.split('?')[1]);
    if (request.startsWith('DELETE')) {
      stored = stored.filter(({ key, id }) => key === 'd/2' || id !== Number(query.get('generation')));
      return { status: 204, headers: { 'x-guploader-uploadid': '1' } };
    }
    if (!query.has('versions')) return null;

    const [first, next] = stored.filter(({ key, id }) =>
      key.startsWith(query.get('prefix') ?? '') && id > Number(query.get('generation-marker')));
    const page = first && `<IsTruncated>${String(next !== undefined)}</IsTruncated>
      <NextMarker>${first.key}</NextMarker><NextGenerationMarker>${first.id}</NextGenerationMarker>
      <Version><Key>${first.key}</Key><Generation>${first.id}</Generation></Version>`;
    return { status: 200, body: `<ListBucketResult>${page ?? ''}</ListBucketResult>` };
  };

  for (const key of ['n/owner1', 'd/1', 'd/2']) await target.delete(key);
  t.strictSame((await toArray(versions.list('c/'))).map(({ key }) => key), ['c/1', 'c/2']);
  await versions.erase('c/1');
  t.strictSame(stored.map(({ key }) => key), ['c/2', 'd/2']);
  t.match(await outcome(versions.erase('d/2')), /still lists the object/);
  t.match(warnings, [/tables; expire noncurrent versions.*still lists/]);
});
