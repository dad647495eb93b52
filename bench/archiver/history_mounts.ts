/**
 * What `history.ts` compares: `archive mount` and `restic mount`, each reading from an S3 mock that
 * counts requests and bytes. Every mount is a new process with an empty cache.
 */
import type { ChildProcess } from 'node:child_process';
import { spawn } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { MOCK_KEY_ID, MOCK_SECRET, MockS3 } from '../../test/archiver/mock_s3.js';
import { programPath } from '../../test/lib/shared.js';
import { asyncDurationMs } from '../measure.js';
import { MIB, finished } from './tools.js';

const S3_PAGE_KEYS = 1000;
const MOUNT_POLL_MS = 10;
/** restic's S3 client requires them. */
const OBJECT_HEADERS = { 'last-modified': new Date(0).toUTCString(), etag: '"1"' };

/** From the start of the process to the end of the work. */
export interface Usage {
  requests: number;
  fetchedMib: number;
  ms: number;
  /** Of the mount's process; NaN without a mount. */
  peakMib: number;
}

export interface Subject {
  name: string;
  bucket: Bucket;
  /** The newest tree, relative to the mount point. */
  latest: string;
  /** @param cacheDir empty */
  mount(mountPoint: string, cacheDir: string): ChildProcess;
}

/** Serves a copy of a folder from memory. */
export class Bucket implements Disposable {
  private requests = 0;
  private bytes = 0;

  private constructor(private readonly s3: MockS3) {
    s3.pageSize = S3_PAGE_KEYS;
    s3.fault = (_, serve) => {
      const reply = serve();
      this.requests++;
      this.bytes += reply.body?.length ?? 0;
      return { ...reply, headers: { ...OBJECT_HEADERS, ...reply.headers } };
    };
  }

  static async of(folder: string): Promise<Bucket> {
    const s3 = new MockS3();
    for (const key of fs.readdirSync(folder, { recursive: true, encoding: 'utf8' })) {
      const path = join(folder, key);
      if (!fs.statSync(path).isFile()) continue;
      s3.objects.set(key,
        { bytes: fs.readFileSync(path), storageClass: 'STANDARD', restore: 'none' });
    }
    return new Bucket(await s3.start());
  }

  get url(): string {
    return `http://127.0.0.1:${this.s3.port}/bucket`;
  }

  async measure(work: () => Promise<void>): Promise<Usage> {
    [this.requests, this.bytes] = [0, 0];
    const ms = await asyncDurationMs(work);
    return { requests: this.requests, fetchedMib: this.bytes / MIB, ms, peakMib: NaN };
  }

  [Symbol.dispose](): void {
    this.s3.stop();
  }
}

export function scoutfsArchive(...args: string[]): ChildProcess {
  return spawn(process.execPath, [programPath('scoutfs'), 'archive', ...args],
    { stdio: ['ignore', 'ignore', 'pipe'] });
}

/** Writes a policy whose only target is the bucket. @returns its path */
export function writePolicy(dir: string, target: string, bucket: Bucket): string {
  const [keys, policy] = [join(dir, 'keys'), join(dir, 'policy.yaml')];
  fs.writeFileSync(keys,
    `aws_access_key_id = ${MOCK_KEY_ID}\naws_secret_access_key = ${MOCK_SECRET}\n`, { mode: 0o600 });
  fs.writeFileSync(policy, `targets: {${target}: ${JSON.stringify({ s3: bucket.url, keys })}}\n`);
  return policy;
}

export function scoutfsSubject(policy: string, bucket: Bucket): Subject {
  return { name: 'archive mount', bucket, latest: 'latest',
    mount: (mountPoint) => scoutfsArchive('mount', '--policy', policy, mountPoint) };
}

function restic(repository: string, cwd: string, ...args: string[]): ChildProcess {
  const env = { PATH: process.env['PATH'], RESTIC_PASSWORD: 'benchmark',
    RESTIC_REPOSITORY: repository, AWS_ACCESS_KEY_ID: MOCK_KEY_ID,
    AWS_SECRET_ACCESS_KEY: MOCK_SECRET, AWS_DEFAULT_REGION: 'us-east-1' };
  return spawn('restic', ['--quiet', ...args], { env, cwd, stdio: ['ignore', 'ignore', 'pipe'] });
}

/** Creates a repository with one snapshot of `source`. */
export async function resticBackup(source: string, repository: string): Promise<void> {
  await finished(restic(repository, source, '--no-cache', 'init'), 'restic init');
  await finished(restic(repository, source, '--no-cache', 'backup', '.'), 'restic backup');
}

export function resticSubject(bucket: Bucket): Subject {
  return { name: 'restic mount', bucket, latest: 'snapshots/latest',
    mount: (mountPoint, cacheDir) => restic(`s3:${bucket.url}`, cacheDir,
      '--cache-dir', cacheDir, '--no-lock', 'mount', mountPoint) };
}

const isMounted = (path: string): boolean =>
  fs.readFileSync('/proc/self/mounts', 'utf8').includes(` ${path} `);

function peakMibOf({ pid }: ChildProcess): number {
  const status = fs.readFileSync(`/proc/${pid}/status`, 'utf8').split('\n');
  const line = status.find((each) => each.startsWith('VmHWM:')) ?? '';
  return parseInt(line.slice('VmHWM:'.length)) / 1024;
}

/** @param work must not block, because this process serves the bucket */
export async function measureMount(subject: Subject, dir: string,
  work: (tree: string) => Promise<void>): Promise<Usage> {
  const mountPoint = fs.mkdtempSync(join(dir, 'mount-'));
  const cacheDir = fs.mkdtempSync(join(dir, 'cache-'));
  const child = subject.mount(mountPoint, cacheDir);
  const ended = finished(child, subject.name);
  // It is awaited below.
  ended.catch(() => undefined);

  try {
    const usage = await subject.bucket.measure(async () => {
      while (!isMounted(mountPoint)) {
        if (child.exitCode !== null) throw new Error(`${subject.name} has ended without a mount`);
        await sleep(MOUNT_POLL_MS);
      }
      await work(join(mountPoint, subject.latest));
    });
    return { ...usage, peakMib: peakMibOf(child) };
  } finally {
    // An unmount does not end the process while another mount namespace has a copy of the mount.
    // After the signal, restic exits with an error.
    const isSignalled = child.kill('SIGINT');
    await (isSignalled ? ended.catch(() => undefined) : ended);
    fs.rmSync(cacheDir, { recursive: true });
  }
}
