/**
 * The steps of `offline_route.test.ts` that run on its disposable host. Each throws if it fails.
 */
import assert from 'node:assert/strict';
import * as fs from 'node:fs';
import { join } from 'node:path';
import {
  DATA_EXTENT_TYPE, DIRENT_TYPE, FS_ZONE, INODE_TYPE, LINK_BACKREF_TYPE, READDIR_TYPE, SYMLINK_TYPE,
  XATTR_TOTL_ZONE, XATTR_TYPE,
} from '../../../host/core/format.js';
import { readOfflineSuper } from '../../../host/disk/super.js';
import { openDevice } from '../../../host/env/device.js';
import { inoOfLine } from '../../../host/archiver/catalogue/line.js';
import { KEY_TYPE, KEY_ZONE, num } from '../../../host/tools/check/keys.js';
import { openSource } from '../../../host/tools/rewrite/source.js';
import { viewOf } from '../../../host/util/bytes.js';
import type { Facts } from './catalogue.js';
import { generate } from './catalogue.js';
import type { StoredItem } from './judge.js';
import { differences, reportLines } from './judge.js';
import { checkLimits } from './limits.js';

/** Each case that the generator has must show in the report. */
const REPORTED = [/log\.gz: its 100 bytes had not been copied/, /log: was deleted, and is put back/,
  /a\.db: older version/, /a\.db-wal: this journal/, /b\.db-wal: this journal/,
  /purged: its 100 bytes had not/, /dropped: its data is no longer/, /missing: no good copy/,
  /inconsistent: possibly inconsistent/, /conflict: its bytes differed/, /In lost\+found: \d+/,
  /lacks some of its xattrs/, /cannot set xattr/];

/** The item type, or 0 for totals, and the range of a field in the value, or in the key. */
type Field = readonly [type: number, from: number, to: number, part?: 'key'];

/** `check` compares the others with each other: the seqs in the indexes, and the hashes in keys. */
const FIELDS: Record<string, Field> = {
  size: [INODE_TYPE, 0, 8], data_seq: [INODE_TYPE, 16, 24], data_version: [INODE_TYPE, 24, 32],
  online_blocks: [INODE_TYPE, 32, 40], offline_blocks: [INODE_TYPE, 40, 48],
  next_readdir_pos: [INODE_TYPE, 48, 56], next_xattr_id: [INODE_TYPE, 56, 64],
  nlink: [INODE_TYPE, 72, 76], uid: [INODE_TYPE, 76, 80], gid: [INODE_TYPE, 80, 84],
  mode: [INODE_TYPE, 84, 85], rdev_minor: [INODE_TYPE, 88, 90], rdev_major: [INODE_TYPE, 91, 92],
  flags: [INODE_TYPE, 92, 96], project_low: [INODE_TYPE, 160, 164],
  project_high: [INODE_TYPE, 164, 168],
  ...Object.fromEntries(['atime', 'ctime', 'mtime', 'crtime'].flatMap((name, i) => [
    [name, [INODE_TYPE, 96 + 16 * i, 100 + 16 * i]],
    [`${name}_high`, [INODE_TYPE, 100 + 16 * i, 101 + 16 * i]],
    [`${name}_nsec`, [INODE_TYPE, 104 + 16 * i, 108 + 16 * i]],
  ] as [string, Field][])),
  xattr_length: [XATTR_TYPE, 0, 2], xattr_name: [XATTR_TYPE, 8, 9],
  xattr_value: [XATTR_TYPE, 300, 301], target: [SYMLINK_TYPE, 0, 1],
  extent_end: [DATA_EXTENT_TYPE, 8, 16, 'key'], extent_length: [DATA_EXTENT_TYPE, 16, 24, 'key'],
  extent_blkno: [DATA_EXTENT_TYPE, 0, 8], extent_flags: [DATA_EXTENT_TYPE, 8, 9],
  entry_hash: [DIRENT_TYPE, 8, 16], entry_type: [READDIR_TYPE, 24, 25],
  entry_pos: [READDIR_TYPE, 16, 24], entry_name: [READDIR_TYPE, 32, 33],
  backref_name: [LINK_BACKREF_TYPE, 32, 33],
  total_container: [0, 8, 16, 'key'], total_bytes: [0, 0, 8], total_count: [0, 8, 16],
};
/** The others are right only if they are not zero in some inode. */
const ALWAYS_ZERO = ['online_blocks', 'extent_blkno'];

async function save(device: string, path: string): Promise<void> {
  const meta = await openDevice(device);
  const lines: string[] = [];
  for (const { key, value } of openSource(meta, (await readOfflineSuper(meta)).sb).items) {
    lines.push(Buffer.concat([key, value]).toString('base64'));
  }
  await meta.close();
  fs.writeFileSync(path, lines.join('\n'));
}

function load(dir: string): { offline: StoredItem[]; mounted: StoredItem[]; facts: Facts } {
  const itemsOf = (name: string): StoredItem[] =>
    fs.readFileSync(join(dir, `${name}.items`), 'utf8').split('\n').map((line) => {
      const bytes = Buffer.from(line, 'base64');
      return { key: bytes.subarray(0, 32), value: bytes.subarray(32) };
    });
  const facts = JSON.parse(fs.readFileSync(join(dir, 'facts'), 'utf8')) as Facts;
  return { offline: itemsOf('offline'), mounted: itemsOf('mounted'), facts };
}

function volumes(dir: string): void {
  const { offline, mounted, facts } = load(dir);
  assert.deepEqual(differences(offline, mounted, facts).slice(0, 30), []);
}

function reports(dir: string): void {
  const reportOf = (name: string): string => fs.readFileSync(join(dir, `${name}.txt`), 'utf8');
  const [ours, theirs] = [reportLines(reportOf('offline')), reportLines(reportOf('mounted'))];
  assert.deepEqual(ours.filter((line) => !theirs.includes(line)),
    theirs.filter((line) => !ours.includes(line)));
  assert.equal(ours.length, theirs.length);
  // Only the inodes of which the mount has refused something differ from their lines.
  assert.doesNotMatch(reportOf('offline'), /is incorrect|^loss: (?!odd\/).*differs from the/m);
  const counted = (name: string): unknown => /Counted \d+ inodes.*/.exec(reportOf(name))?.[0];
  assert.equal(counted('offline'), counted('mounted') ?? 'a line with the counts');
  for (const pattern of REPORTED) assert.match(reportOf('offline'), pattern);
}

/** An encoder that omits one field, or stores something in an empty one, must not pass. */
function mutate(dir: string): void {
  const { offline, mounted, facts } = load(dir);
  const plain = new Set(facts.plain.map(inoOfLine));

  for (const [name, [type, from, to, part = 'value']] of Object.entries(FIELDS)) {
    const mutant = offline.map((item) => {
      const { key } = item;
      const isChosen = type === 0 ? key[KEY_ZONE] === XATTR_TOTL_ZONE
        : key[KEY_ZONE] === FS_ZONE && key[KEY_TYPE] === type && plain.has(num(viewOf(key), 0));
      if (!isChosen || item[part].length < to) return item;

      const bytes = Buffer.from(item[part]).fill(0, from, to);
      if (ALWAYS_ZERO.includes(name)) bytes[from] = 1;
      return { ...item, [part]: bytes };
    });
    assert.notDeepEqual(differences(mutant, mounted, facts), [], `a wrong ${name} is not detected`);
  }
  console.log(`each of ${Object.keys(FIELDS).length} wrong fields is detected`);
}

const [step, first = '', second = '', third = '', format] = process.argv.slice(2);
if (step === 'generate') {
  fs.writeFileSync(third, JSON.stringify(generate(first, Number(second), format !== '1')));
} else if (step === 'limits') {
  await checkLimits(first);
} else if (step === 'save') {
  await save(first, second);
} else {
  ({ volumes, reports, mutate })[step as 'volumes' | 'reports' | 'mutate'](first);
}
