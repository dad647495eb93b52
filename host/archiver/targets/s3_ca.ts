/**
 * Reads the `ca` file of an S3 target: the only certificate authorities that the target trusts.
 */
import type { TargetIo } from '../../env/archive_io.js';
import { decodeSavedText } from '../../env/os/saved_text.js';
import { asScoutfsError } from '../../observe/errors.js';
import { strerror } from '../../observe/strerror.js';
import { TargetError } from './target.js';

const FILE_BYTES_MAX = 1 << 20;
const CERTIFICATE = /-----BEGIN ((?:TRUSTED )?CERTIFICATE)-----[^-]+-----END \1-----/g;

async function readText(path: string, { files }: TargetIo): Promise<string> {
  const stats = await files.stat(path);
  if (!stats.isFile() || stats.size > FILE_BYTES_MAX) return '';
  const file = await files.open(path, 'r');
  return decodeSavedText(await file.readFile().finally(() => file.close()));
}

/** @returns the certificates, without anything else in the file @throws refused */
export async function readCa(target: string, path: string, io: TargetIo): Promise<string> {
  const refuse = (why: string): TargetError =>
    new TargetError('refused', target, `ca file ${path}: ${why}`);
  const text = io.givenFiles?.get(path) ?? await readText(path, io).catch((e: unknown) => {
    throw refuse(`${strerror(asScoutfsError(e).errno)}; every node that runs an agent needs it`);
  });
  const certificates = text.match(CERTIFICATE);
  if (certificates !== null) return `${certificates.join('\n')}\n`;
  throw refuse("expected a PEM file of at most 1 MiB with the line '-----BEGIN CERTIFICATE-----'");
}
