/**
 * The S3 target against SeaweedFS, moto and Ceph RGW, on loopback with dummy keys.
 * `micromamba create -p DIR -c conda-forge seaweedfs moto` installs two; put DIR/bin on PATH.
 * `unpack_ceph` in .ci/run provides the third.
 */
import assert from 'node:assert';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Test } from 'tap';
import t from 'tap';
import type { S3Spec } from '../../../host/archiver/policy/policy.js';
import { writeMarker } from '../../../host/archiver/targets/marker.js';
import { S3Client } from '../../../host/archiver/targets/s3_client.js';
import { collect } from '../../../host/archiver/targets/target.js';
import { realTargetIo } from '../../../host/env/archive_io.js';
import { realClock } from '../../../host/env/clock.js';
import { realRandom } from '../../../host/env/random.js';
import { MIB, conformance, noise, outcome, targetOf, toArray } from '../conformance.js';
import { freePorts } from '../../lib/garage.js';
import { nightly, skipWithout } from '../../lib/mounted.js';
import { repoDir, tempDir } from '../../lib/shared.js';

const [KEY_ID, SECRET] = ['dummy-id', 'dummy-secret'];
const START_ATTEMPTS = 300;

/** Starts a server and creates a bucket. @returns a function that makes a target in it */
async function serve(t: Test, command: (dir: string, ports: number[]) => string[],
  bucketHeaders: Record<string, string> = {}) {
  const { dir, remove } = tempDir('s3-server');
  const ports = await freePorts(8);
  const keys = join(dir, 'keys');
  writeFileSync(keys, `aws_access_key_id = ${KEY_ID}\naws_secret_access_key = ${SECRET}\n`,
    { mode: 0o600 });
  const server = spawn('setpriv', ['--pdeathsig', 'KILL', ...command(dir, ports)], {
    cwd: dir, stdio: 'ignore',
    env: { PATH: process.env['PATH'], AWS_ACCESS_KEY_ID: KEY_ID, AWS_SECRET_ACCESS_KEY: SECRET,
      AWS_EC2_METADATA_DISABLED: 'true' },
  });
  const exited = once(server, 'exit');
  t.teardown(async () => {
    server.kill('SIGKILL');
    await exited;
    remove();
  });
  const url = `http://127.0.0.1:${ports[0] ?? 0}/archive`;
  const spec: S3Spec = { kind: 's3', name: 'setup', url, addressing: 'path', region: 'us-east-1',
    keys, storageClass: null, timeoutMs: 60_000, parallel: 1, repack: true, verifyMs: null };
  const client = new S3Client(spec, { clock: realClock, random: realRandom, io: realTargetIo });
  for (let attempt = 1; ; attempt++) {
    try {
      await client.callOnce({ method: 'PUT', key: null, body: [], headers: bucketHeaders });
      break;
    } catch (e) {
      if (attempt === START_ATTEMPTS || server.exitCode !== null) throw e;
      await sleep(1000);
    }
  }
  client.close();
  return (prefix: string, more = '') => {
    const target = targetOf(`{s3: "${url}/${prefix}", keys: ${keys}${more}}`);
    t.teardown(() => { target.close(); });
    return target;
  };
}

const skip = (program: string) => (nightly() ? skipWithout(program) : 'nightly only');

t.test('SeaweedFS', { skip: skip('weed') }, async (t) => {
  const open = await serve(t, (dir, ports) => [
    'weed', 'server', '-s3', `-dir=${dir}`, '-ip=127.0.0.1', '-ip.bind=127.0.0.1',
    '-master.volumeSizeLimitMB=256', '-volume.max=32', '-s3.port.iceberg=0',
    '-master.telemetry=false',
    ...['s3', 'master', 'volume', 'filer'].flatMap((part, i) =>
      [`-${part}.port=${ports[i] ?? 0}`, `-${part}.port.grpc=${ports[i + 4] ?? 0}`]),
  ]);
  t.equal(await writeMarker(open('claimed'), 'id', 'readme'), null);
  await t.test('conformance', (t) => conformance(t, open('a/b')));
});

t.test('moto', { skip: skip('moto_server') }, async (t) => {
  const open = await serve(t, (_, [port]) => ['moto_server', '-H', '127.0.0.1', `-p${port ?? 0}`]);
  t.equal(await writeMarker(open('claimed'), 'id', 'readme'), null);
  await t.test('conformance', (t) => conformance(t, open('a/b')));

  const cold = open('cold', ', class: GLACIER');
  await cold.put('c/a', [Buffer.from('cold')]);
  t.match(await outcome(collect(cold.get('c/a'))), /^cold/);
  await cold.thaw('c/a');
  t.equal((await cold.stat('c/a')).state, 'warm');
  t.equal(String(await collect(cold.get('c/a'))), 'cold');
});

t.test('Ceph RGW', { skip: skip('radosgw') }, async (t) => {
  const open = await serve(t,
    (_, ports) => ['bash', join(repoDir, 'test/lib/ceph.sh'), ...ports.map(String)],
    { 'X-Amz-Bucket-Object-Lock-Enabled': 'true' });
  const locked = open('locked', ', lock: 30d');
  const plain = open('locked');
  const { versions } = plain;
  assert(versions);
  t.equal(await writeMarker(locked, 'id', 'readme'), null);

  // Ceph 16 ignores the lock headers of a multipart upload.
  for (const [key, size] of [['c/small', 100], ['c/large', 12 * MIB], ['d/large', 9 * MIB]] as const) {
    await locked.put(key, [noise(size)]);
    t.match(await outcome(versions.erase(key)), /is locked until/, key);
    t.ok(noise(size).equals(await collect(locked.get(key))));
  }

  await plain.put('d/expired', [noise(100)], { warm: true });
  await plain.delete('d/expired');
  t.strictSame(await toArray(versions.list('d/')), [{ key: 'd/large', size: 9 * MIB }]);

  await t.test('conformance', (t) => conformance(t, open('a/b')));
});
