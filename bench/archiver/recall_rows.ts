/** The files and programs of `recall.ts`. Scripts run in bash, in the directory of the files. */
import { MIB } from './tools.js';

const PLACE_MIB_MAX = 16;
const FILES_PER_REQUEST = 20;
const CAT_SPEED_MIN = 0.8;
/** The user of the row `release`. */
export const UID = 2001;

export interface Dataset {
  name: string;
  /** Writes the files, all of which are then released. */
  script: string;
  deviceMib: number;
  /** Of files that are written last and stay online. They fill it beyond `release.high`. */
  recentMib?: number;
}

export interface Figures {
  mib: number;
  dataRequests: number;
  catalogueParts: number;
  /** The time of `archive stage` for the same file, divided by the row's. */
  speed: number;
}

export interface Row {
  name: string;
  dataset: Dataset;
  /** Runs first, and is not measured. */
  warmUp?: string;
  /** Its first output marks the first byte. `$OUT` is an empty directory on another file system. */
  script: string;
  /** Runs afterwards. Both scripts must print the same as with the original files. */
  check?: string;
  /** The file that `archive stage` is timed with. */
  staged?: string;
  /** It runs `release FILE`, which rclone does not have. */
  isOursOnly?: boolean;
  goal: [figure: keyof Figures, relation: '<=' | '>=', limit: number];
}

const random = (bytes: number): string => `head -c ${bytes} /dev/urandom`;

function read(offset: number, length: number, callBytes: number): string {
  return `dd if=large iflag=skip_bytes,count_bytes skip=${offset} count=${length} bs=${
    callBytes} status=none`;
}

/** The rows for one large file. The `dd` commands follow test/archiver/read_traces.ts. */
function largeRows(mib: number): Row[] {
  const size = mib * MIB;
  const middle = size / 2 + 2048;
  const dataset = { name: 'large', script: `${random(size)} >large`, deviceMib: 1024 + 3 * mib };
  const places = (count: number): Row['goal'] => ['mib', '<=', count * PLACE_MIB_MAX];

  return [
    { name: 'file', dataset, script: 'file large', goal: places(2) },
    { name: 'thumbnail', dataset, goal: places(3), script: [read(0, 166_709, 32_768),
      read(size - 45_369, 45_369, 32_768), read(middle, 777_184, 262_144)].join('; ') },
    { name: 'slice', dataset, goal: places(2),
      script: `${read(0, 1400, 512)}; ${read(middle, 4 * MIB, 65_536)}` },
    { name: 'cat', dataset, script: 'head -c 1 large; cat large >/dev/null', check: 'cksum large',
      staged: 'large', goal: ['speed', '>=', CAT_SPEED_MIN] },
  ];
}

export function rowsOf(mib: number, files: number): Row[] {
  const project = { name: 'project', deviceMib: 1024, script: `mkdir notes recordings
    for i in 1 2 3; do ${random(2048)} >notes/$i; done
    for i in $(seq 15); do ${random(8 * MIB)} >recordings/$i; done` };
  // 87.5% full, and `release.high` is 85%.
  const tree = { name: 'tree', deviceMib: 64, recentMib: 56,
    script: `mkdir tree; ${random(files * 4096)} | split -a 6 -d -b 4K - tree/` };
  const job = { name: 'job', deviceMib: 1024,
    script: `for i in 0 1 2 3 4; do ${random(2 * MIB)} >$i; done; chown -R ${UID} .` };

  return [
    ...largeRows(mib),
    { name: 'notes', dataset: project, script: 'cat notes/1 notes/2 notes/3',
      goal: ['mib', '<=', PLACE_MIB_MAX] },
    { name: 'rsync', dataset: tree, script: 'head -c 1 tree/000000; rsync -a tree/ "$OUT"',
      check: 'cat "$OUT"/* | cksum', goal: ['dataRequests', '<=', files / FILES_PER_REQUEST] },
    { name: 'release', dataset: job, isOursOnly: true, warmUp: 'cksum 0; release 0',
      script: 'for i in 1 2 3 4; do cksum $i; release $i; done',
      goal: ['catalogueParts', '<=', 0] },
  ];
}
