/**
 * Large and direct I/O on two real mounts, with freed request slots poisoned. Only the first mount
 * has request readers.
 *
 * The cases of `test/lib/direct_io.py` are also the conditions for ASYNC_DIO (decision 53).
 */
import * as fs from 'node:fs';
import t from 'tap';
import { ClusterMounts } from '../lib/clustermounts.js';
import { sh, skipWithout, skipWithoutFuse } from '../lib/mounted.js';
import { python } from '../lib/python.js';

const MIB = 1 << 20;
const JOBS = 6;
const JOB_MIB = 16;
/** Slots that are kept; copies and slots in turn; partial blocks. */
const WORKLOADS = [
  '--rw=write --bs=1m --direct=0',
  '--rw=randwrite --bs=1m --direct=1',
  '--rw=randwrite --bsrange=64k-2m --direct=1',
  '--rw=write --bs=700928 --direct=0',
];

/** The bytes that the daemon's main thread has copied in system calls. */
function copiedBytes(pid: number, field: 'rchar' | 'wchar'): number {
  const io = fs.readFileSync(`/proc/${pid}/task/${pid}/io`, 'utf8');
  return Number(new RegExp(`${field}: (\\d+)`).exec(io)?.[1]);
}

/** Each block has its offset and the tag, so that data of an earlier run is wrong too. */
function fio(dir: string, workload: string, tag: number, options: string): string {
  const jobs = `--name=f --numjobs=${JOBS} --size=${JOB_MIB}m --ioengine=libaio --iodepth=16`;
  const verify = `--verify=pattern --verify_pattern='%o0x5c0ff50${tag}' --verify_state_save=0`;
  return sh(`fio ${jobs} ${workload} ${verify} ${options}`, dir);
}

t.test('two mounts', { skip: skipWithoutFuse(), timeout: 1_800_000 }, async (t) => {
  process.env['SCOUTFS_POISON_SLOTS'] = '1';
  const cluster = await ClusterMounts.make('direct-io', { members: 1, clients: 1 });
  t.teardown(() => cluster.end());
  const first = cluster.node(0);
  const second = cluster.node(1);
  await first.mount('request_readers=4');
  await second.mount();

  for (const name of ['truncate', 'mapping', 'readers', 'killed', 'flood']) {
    t.equal(await python('direct_io.py', name, second.mnt, first.mnt), '', name);
  }

  await t.test('fio verifies on each mount what the other has written',
    { skip: skipWithout('fio'), timeout: 1_800_000 }, (t) => {
      let tag = 0;
      for (const workload of WORKLOADS) {
        for (const [writer, reader] of [[first, second], [second, first]] as const) {
          tag += 1;
          t.doesNotThrow(() => {
            fio(writer.mnt, workload, tag, '--do_verify=0');
            fio(reader.mnt, workload, tag, '--verify_only');
          }, `${workload} on node ${writer.nr}`);
        }
      }

      const firstError = '--verify_only --verify_fatal=1 2>&1 || true';
      t.match(fio(first.mnt, WORKLOADS[3] ?? '', 0, firstError), /verify failed/, 'it can fail');
      t.end();
    });

  const lacksCounts = !fs.existsSync('/proc/self/io') && 'the kernel has no I/O accounting';
  await t.test('other threads copy data', { skip: skipWithout('fio') || lacksCounts }, (t) => {
    const totalBytes = WORKLOADS.length * JOBS * JOB_MIB * MIB;
    t.ok(copiedBytes(first.pid, 'rchar') < 0.9 * totalBytes, 'of WRITE requests, with readers');
    t.ok(copiedBytes(second.pid, 'wchar') < totalBytes, 'of READ replies');
    t.end();
  });

  await cluster.umountAll();
  t.strictSame(await cluster.check(), []);
  t.strictSame(cluster.loggedErrors(), []);
});
