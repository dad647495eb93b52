/**
 * The join file: what a host needs to join a cluster with `scoutfs setup --join`.
 *
 *   scoutfs join file 1
 *   # comments
 *   JSON in base64; white space does not matter, so the file can be pasted into a terminal
 *   sha256: HEX
 *
 * Invariants
 *   - it has only secrets that every member stores anyway, and never the offline identity
 *   - it does not list the members: a host reads them from the volume
 *   - no error quotes its contents
 */
import { hash } from 'node:crypto';
import type { Fields } from '../../observe/archive/stored.js';
import { countOf, decodeJson, fieldsOf, listOf, textOf } from '../../observe/archive/stored.js';
import { isKit } from '../kit/kit_format.js';
import type { Devices } from './plan.js';
import { refuse } from './plan.js';
import type { DirectoryIdentity } from './shared_targets.js';

const FORMAT = '1';
const TEXT_FIELDS = ['fsid', 'dir', 'meta', 'data', 'clusterKey', 'fenceTable', 'kit'];
const COMMENT = `# Copy this file to another host, and run there: scoutfs setup --join FILE
# It has the keys of the cluster and the archive, and the passwords of the fence devices.
# It does not replace the recovery kit.`;

export interface JoinFile extends Devices {
  /** Hexadecimal. */
  fsid: string;
  dir: string;
  /** The mount options that apply to every host. */
  options: string[];
  /** More of them, in a file of release 0.6.0 or 0.7.0. */
  newerOptions?: string[];
  /** The text of the key file. */
  clusterKey: string;
  fenceTable: string;
  /** The addresses in the table. A host without fence agents cannot parse it. */
  hosts: number[];
  /** The policy and the files that it names, in the format of a recovery kit. */
  kit: string;
  /** The directory targets that the member could read. */
  directories?: DirectoryIdentity[];
}

export function encodeJoinFile(file: JoinFile): string {
  const payload = Buffer.from(JSON.stringify(file)).toString('base64');
  return `scoutfs join file ${FORMAT}\n${COMMENT}\n${payload.replace(/.{1,76}/g, '$&\n')}`
    + `sha256: ${hash('sha256', payload)}\n`;
}

function checkFields(file: Fields): void {
  const { options, newerOptions = [], hosts, directories = [] } = file;
  for (const key of TEXT_FIELDS) textOf(file[key], key);
  for (const option of [...listOf(options, ''), ...listOf(newerOptions, '')]) textOf(option, '');
  for (const host of listOf(hosts, '')) countOf(host, '');
  for (const directory of listOf(directories, '')) textOf(fieldsOf(directory, '')['folder'], '');
}

export function decodeJoinFile(text: string, path: string): JoinFile {
  const [, format, body = ''] = /scoutfs\s+join\s+file\s+(\d+)(.*)/s.exec(text) ?? [];
  if (format === undefined) {
    refuse(`${path} is ${isKit(text) ? 'a recovery kit, ' : ''}not a join file: copy `
      + '/etc/scoutfs/*/cluster.join from a member of the cluster');
  }
  if (format !== FORMAT) refuse(`${path} is from a later release: upgrade scoutfs on this host`);

  const [payload = '', checksum = ''] = body.replace(/#.*|\s/g, '').split('sha256:');
  if (!checksum.startsWith(hash('sha256', payload))) {
    refuse(`the join file ${path} is incomplete or has been changed: copy it from a member again`);
  }

  try {
    const file = decodeJson(Buffer.from(payload, 'base64'), path);
    checkFields(file);
    return file as unknown as JoinFile;
  } catch {
    return refuse(`the join file ${path} has missing or bad fields: copy it from a member again`);
  }
}
