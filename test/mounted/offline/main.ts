/**
 * The steps of `offline_route.test.ts` that run on its disposable host. Each throws if it fails.
 */
import assert from 'node:assert/strict';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { readOfflineSuper } from '../../../host/disk/super.js';
import { openDevice } from '../../../host/env/device.js';
import { inoOfLine } from '../../../host/archiver/catalogue/line.js';
import { openSource } from '../../../host/tools/rewrite/source.js';
import type { Facts } from './catalogue.js';
import { generate } from './catalogue.js';
import type { StoredItem } from './judge.js';
import { judgeOf, reportLines } from './judge.js';
import { checkLimits } from './limits.js';
import { mutantsOf } from './mutants.js';

/** Each case that the generator has must show in the report. */
const REPORTED = [/log\.gz: its 100 bytes had not been copied/, /log: was deleted, and is put back/,
  /a\.db: older version/, /a\.db-wal: this journal/, /b\.db-wal: this journal/,
  /purged: its 100 bytes had not/, /dropped: its data is no longer/, /missing: no good copy/,
  /inconsistent: possibly inconsistent/, /conflict: its bytes differed/, /In lost\+found: \d+/,
  /lacks some of its xattrs/, /cannot set xattr/];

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
  assert.deepEqual([...judgeOf(mounted, facts)(offline)].slice(0, 30), []);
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

function mutate(dir: string): void {
  const { offline, mounted, facts } = load(dir);
  const differences = judgeOf(mounted, facts);
  const plain = new Set(facts.plain.map((text) => inoOfLine(text) as number));

  const undetected: string[] = [];
  let count = 0;
  for (const { name, items } of mutantsOf(offline, plain)) {
    if (differences(items).next().done === true) undetected.push(name);
    count++;
  }

  assert.deepEqual(undetected, []);
  console.log(`each of ${count} wrong fields is detected`);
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
