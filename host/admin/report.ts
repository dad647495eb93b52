/**
 * A support bundle with the state of this host's mounts.
 *
 *   README             a description of the bundle
 *   doctor.txt, .json  the output of `scoutfs doctor`
 *   versions           scoutfs, Node, kernel and distribution versions
 *   mounts/<ident>/    all control files and the mount record
 *   volumes/           fields of each super block
 *   logs/              the tail of each log
 *   system/            memory, device queues, scoutfs mounts, sockets
 *
 * User-chosen names are redacted (doctor/redact.ts) unless --names is given. The bundle is created
 * with tar(1), which every host can unpack.
 */
import { spawnSync } from 'node:child_process';
import * as fs from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { gzipSync } from 'node:zlib';
import { volumeJson } from '../tools/volume_lines.js';
import { readControl } from '../env/os/control_access.js';
import { controlDirOf } from '../env/os/rundir.js';
import { programUrl } from '../env/paths.js';
import { RELEASE } from '../env/release.js';
import { asScoutfsError, errnoError } from '../observe/errors.js';
import { strerror } from '../observe/strerror.js';
import { toJson } from '../util/text.js';
import { diskOf } from './doctor/device_checks.js';
import { examine, shownFinding } from './doctor/examine.js';
import { sizeOf } from './doctor/facts.js';
import type { Facts } from './doctor/finding.js';
import { findingLines } from './doctor/lines.js';
import { redactor } from './doctor/redact.js';

const CONTROL_FILES = ['*', '*/*', '*/*/*'];
const CONTROL_TIMEOUT_MS = 30_000;
const ARCHIVE_BYTES_MAX = 1024 ** 3;
const SYSTEM_FILES = ['meminfo', 'loadavg', 'uptime', 'net/tcp', 'net/snmp', 'pressure/io',
  'pressure/memory'];
const QUEUE_FILES = ['rotational', 'scheduler', 'write_cache', 'logical_block_size', 'nr_requests'];

const README = `This bundle has the state, logs and versions of one host's scoutfs mounts. It
contains no user files. It was created by \`scoutfs report\`.

`;
const WITHOUT_NAMES = `Paths and process names are redacted: <mount point 1> means the same
in all files. Host addresses, device names under /dev and inode numbers are unchanged.
`;

/** The bundle's files. Everything added is redacted. */
class Files {
  readonly texts = new Map<string, string>();

  constructor(readonly shown: (text: string) => string) {}

  add(path: string, text: string): void {
    this.texts.set(path, this.shown(text));
  }

  /** Redacts each string before serializing, because JSON escaping can disguise a name. */
  addJson(path: string, value: object): void {
    const clean: unknown = JSON.parse(toJson(value), (_, x: unknown) =>
      typeof x === 'string' ? this.shown(x) : x);
    this.texts.set(path, JSON.stringify(clean, null, 2));
  }
}

function addSystem({ system, volumes }: Facts, files: Files): void {
  for (const name of SYSTEM_FILES) {
    const text = system.read(`/proc/${name}`);
    if (text !== '') files.add(`system/${name.replace('/', '-')}`, text);
  }
  const ofOurs = (text: string): string => text.split('\n')
    .filter((line) => /\bscoutfs\b/.test(line) && !line.startsWith('#')).join('\n');
  files.add('system/mountinfo', ofOurs(system.read('/proc/self/mountinfo')));
  files.add('system/fstab', ofOurs(system.read('/etc/fstab')));
  const probes = volumes.flatMap((v) => v.data === null ? [v.meta] : [v.meta, v.data]);
  files.addJson('system/devices.json', probes.map((d) => ({
    ...d, blocks: d.blocks.length, sizeBytes: sizeOf(system, d),
    queue: d.majMin === '' ? null : Object.fromEntries(QUEUE_FILES.map((name) =>
      [name, system.read(`${diskOf(system, d.majMin)}/queue/${name}`).trim()])),
  })));
}

async function addMounts(facts: Facts, files: Files): Promise<void> {
  for (const { mount: m, files: known, stopped } of facts.mounts) {
    const all = stopped || known === null ? null
      : await readControl(controlDirOf(m.ident), CONTROL_FILES, CONTROL_TIMEOUT_MS);
    for (const [name, text] of all ?? known ?? []) files.add(`mounts/${m.ident}/${name}`, text);
    files.addJson(`mounts/${m.ident}/record.json`, { ...m, stopped, answers: known !== null });
  }
}

async function addAll(facts: Facts, files: Files): Promise<void> {
  const findings = examine(facts).map(shownFinding);
  const plain = { style: (_: string, text: string): string => text };
  // Redacts first, because formatting replaces the control characters of a name.
  const { shown } = files;
  files.texts.set('doctor.txt', findings.flatMap((f) => findingLines(
    { ...f, subject: shown(f.subject), text: shown(f.text), advice: shown(f.advice) }, plain))
    .join('\n'));
  files.addJson('doctor.json', { findings });
  files.add('versions', [`scoutfs ${RELEASE}`, `node ${process.version} ${process.arch}`,
    facts.system.read('/proc/version').trim(), facts.system.read('/etc/os-release').trim(),
  ].join('\n'));
  facts.volumes.forEach((v, i) => {
    files.addJson(`volumes/${i}.json`, { ...v.sb === null ? {} : volumeJson(v.sb),
      fault: v.fault, seq: v.sb?.hdr.seq ?? null, inodes: v.sb?.inodeCount ?? null });
  });
  await addMounts(facts, files);
  facts.logs.forEach((log, i) => { files.add(`logs/${i}.log`, log.text); });
  addSystem(facts, files);
}

/** The bundle's files by path. @param isOpen nothing is redacted */
export async function bundleTexts(facts: Facts, isOpen: boolean): Promise<Map<string, string>> {
  const files = new Files(isOpen ? (text) => text
    : redactor(facts, dirname(fileURLToPath(programUrl('cli/scoutfs.js')))));
  await addAll(facts, files);
  files.texts.set('README', README + (isOpen ? '' : WITHOUT_NAMES));
  return files.texts;
}

/** Packs the files into directory `name` of a .tar.gz. @throws ENOENT without tar */
export function packBundle(name: string, files: ReadonlyMap<string, string>): Buffer {
  const dir = fs.mkdtempSync(join(tmpdir(), 'scoutfs-report-'));
  try {
    for (const [path, text] of files) {
      fs.mkdirSync(dirname(join(dir, name, path)), { recursive: true });
      fs.writeFileSync(join(dir, name, path), text.endsWith('\n') ? text : `${text}\n`);
    }
    // Do not record the owner's user name.
    const tar = spawnSync('tar', ['--numeric-owner', '-C', dir, '-cf', '-', name],
      { maxBuffer: ARCHIVE_BYTES_MAX });
    if (tar.error !== undefined) {
      const { errno } = asScoutfsError(tar.error);
      throw errnoError(errno, `tar cannot be run: ${strerror(errno)}`);
    }
    if (tar.status !== 0) throw errnoError('EIO', `tar: ${tar.stderr.toString().trim()}`);
    return gzipSync(tar.stdout);
  } finally {
    fs.rmSync(dir, { recursive: true, force: true });
  }
}
