/**
 * Loads the keys of an S3 target: from its keys file, or from the `credential_process` named there.
 *
 * Invariants
 *   - concurrent requests share one load
 *   - the program runs again only before its keys expire, or after the server has refused them
 *   - a program does not run if other users can replace it or the keys file
 *   - no error quotes the program's arguments or output, because errors are stored in the volume
 */
import { posix } from 'node:path';
import type { Child, TargetIo } from '../../env/archive_io.js';
import { parseDate } from '../../env/calendar.js';
import { nowMs } from '../../observe/archive/stored.js';
import { withTimeout } from '../../util/async.js';
import type { S3Spec } from '../policy/policy.js';
import type { S3Keys } from './s3_keys.js';
import { readKeys } from './s3_keys.js';
import type { TargetEnv, TargetFailure } from './target.js';
import { TargetError, collect } from './target.js';

const OUTPUT_BYTES_MAX = 64 * 1024;
/** Keys are renewed this long before they expire, or after half of a shorter lifetime. */
const RENEWAL_MS = 600_000;
/** A missing permission must not start the program for every request. */
const REFUSED_PAUSE_MS = 5000;
const [S_ISVTX, S_IWGRP, S_IWOTH] = [0o1000, 0o020, 0o002];

interface Output {
  keys: S3Keys;
  expiresMs: number;
}

/** @returns the keys, or what is wrong with the output */
function parseOutput(bytes: Buffer): Output | string {
  let fields: Record<string, unknown>;
  try {
    fields = { ...JSON.parse(bytes.toString().trim()) as object };
  } catch {
    return 'did not print JSON';
  }
  const { Version, AccessKeyId, SecretAccessKey, SessionToken, Expiration } = fields;
  const isWord = (value: unknown): value is string =>
    typeof value === 'string' && /^[!-~]+$/.test(value);
  if (Version !== 1) return 'did not print "Version": 1';
  if (!isWord(AccessKeyId) || !isWord(SecretAccessKey)) {
    return 'did not print a valid AccessKeyId and SecretAccessKey';
  }
  const expiresMs = (Expiration ?? '') === '' ? Infinity
    : typeof Expiration === 'string' ? parseDate(Expiration)?.ms : undefined;
  if (expiresMs === undefined) return 'printed an Expiration that is not an ISO 8601 time';
  return { expiresMs, keys: { accessKeyId: AccessKeyId, secretAccessKey: SecretAccessKey,
    ...isWord(SessionToken) && { sessionToken: SessionToken } } };
}

/** The program's file; undefined if there is none, or if PATH decides. */
export async function credentialProgram(spec: S3Spec, io: TargetIo): Promise<string | undefined> {
  const source = await readKeys(spec.name, spec.keys, io, spec.profile).catch(() => null);
  return source !== null && 'command' in source ? pathOf(source.command[0]) : undefined;
}

function pathOf(program = ''): string | undefined {
  return program.includes('/') ? posix.resolve('/', program) : undefined;
}

/** @returns the file or a directory above it, if a user other than root and this one can write */
async function writableByOthers(file: string, io: TargetIo): Promise<string | null> {
  for (let path of new Set([await io.files.realpath(file), file])) {
    for (; path !== '/'; path = posix.dirname(path)) {
      const stats = await io.files.stat(path);
      const { mode, uid, gid } = stats;
      if (uid !== 0 && uid !== io.uid()) return path;
      if (stats.isDirectory() && (mode & S_ISVTX) !== 0) continue;
      if ((mode & (gid === 0 ? S_IWOTH : S_IWOTH | S_IWGRP)) !== 0) return path;
    }
  }
  return null;
}

export class S3Credentials {
  /** What to do when the server denies access. */
  advice: string;
  private loading: Promise<S3Keys> | null = null;
  private issued: (Output & { command: string; atMs: number; renewMs: number }) | null = null;
  private child: Child | null = null;
  private isClosed = false;

  constructor(private readonly spec: S3Spec, private readonly env: TargetEnv) {
    this.advice = `check the keys in ${spec.keys}`;
  }

  /** Reads the keys file. @throws TargetError */
  load(): Promise<S3Keys> {
    return this.loading ??= this.read().finally(() => { this.loading = null; });
  }

  /** @param code of a request that the server has denied */
  noteRefusal(code: string): void {
    const { issued } = this;
    if (issued === null) return;
    issued.renewMs = Math.min(issued.renewMs,
      issued.atMs + (code.includes('Token') ? 0 : REFUSED_PAUSE_MS));
  }

  close(): void {
    this.isClosed = true;
    this.child?.kill();
  }

  private async read(): Promise<S3Keys> {
    const { spec, env: { clock, io } } = this;
    const source = await readKeys(spec.name, spec.keys, io, spec.profile);
    if (!('command' in source)) {
      const { warning, ...keys } = source;
      const place = io.givenFiles?.has(spec.keys) === true ? 'the recovery kit' : spec.keys;
      this.advice = `check the keys in ${place}${warning === undefined ? '' : `: ${warning}`}`;
      return keys;
    }
    const command = source.command.join('\0');
    const last = this.issued?.command === command ? this.issued : null;
    if (last !== null && nowMs(clock) < last.renewMs) return last.keys;
    // The keys that are still valid bridge an outage of their issuer.
    const { keys, expiresMs } = await this.run(source.command).catch((e: unknown) => {
      if (last === null || nowMs(clock) >= last.expiresMs) throw e;
      return last;
    });
    const atMs = nowMs(clock);
    this.issued = { keys, expiresMs, command, atMs,
      renewMs: expiresMs - Math.min(RENEWAL_MS, (expiresMs - atMs) / 2) };
    return keys;
  }

  private async run([program = '', ...args]: readonly string[]): Promise<Output> {
    const { spec, env: { clock, io } } = this;
    const fail = (kind: TargetFailure, why: string): TargetError => new TargetError(kind, spec.name,
      `keys file ${spec.keys}: credential_process ${why}; run it by hand as the agent's user`);
    const rethrow = (e: unknown): never => {
      throw fail(this.isClosed ? 'down' : 'refused',
        `failed (${(e as NodeJS.ErrnoException).code ?? ''})`);
    };
    for (const file of [spec.keys, pathOf(program) ?? []].flat()) {
      if (file === spec.keys && io.givenFiles?.has(file) === true) continue;
      const path = await writableByOthers(file, io).catch(rethrow);
      if (path === null) continue;
      throw new TargetError('refused', spec.name, `keys file ${spec.keys}: credential_process is `
        + `not run, because other users can write to ${path}; run chown root and chmod go-w on it`);
    }
    if (this.isClosed) throw new TargetError('down', spec.name, 'closed');
    const child = this.child = io.spawn(program, args, {});
    child.endInput();
    const result = await withTimeout(clock, spec.timeoutMs,
      Promise.all([child.exit, collect(child.stdout, OUTPUT_BYTES_MAX)]))
      .catch(rethrow).finally(() => { child.kill(); });
    if (result === null) throw fail('down', "did not exit within the target's timeout");
    const [{ status, signal }, bytes] = result;
    if (status !== 0) throw fail('down', `exited with ${signal ?? `status ${String(status)}`}`);
    const output = parseOutput(bytes);
    if (typeof output === 'string') throw fail('refused', output);
    if (output.expiresMs <= nowMs(clock)) throw fail('refused', 'printed keys that have expired');
    return output;
  }
}
