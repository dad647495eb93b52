/**
 * The test files, the groups that select them, and the conditions under which each file runs.
 *
 * Every file is in exactly one of `quick`, `slow` and `mounted`, and in exactly one of `quick`, `ci`
 * and `rotation`. Apart from `unmounted`, the other groups are variants: they run some of the same
 * files with another environment. The files of `rotation` are also in `long`.
 */
import { readdirSync } from 'node:fs';
import { join } from 'node:path';
import { ROOT, readIfExists } from './checkout.js';
import { expectedCost, readCosts } from './cost_table.js';
import { SLOTS } from './schedule.js';

/** Directories whose tests use real mounts. */
const MOUNTED = /^(mounted|coherence|failover|exercise|fuse\/posix|archiver\/mounted)\//;
/** The one mounted test in the quick suite: an end-to-end test. It needs the npm registry. */
export const END_TO_END = 'mounted/package';
/**
 * Many tests in mounted/ examine commits or the stored format, and earlier releases have no sync
 * log. Neither has the generator of large volumes.
 */
const WITHOUT_SYNC_LOG = /^(mounted\/(?!restart$)|failover\/upgrade|archiver\/mounted\/large$)/;
const ROTATING_FILES = new Set(readIfExists('test/rotating-files.txt')?.match(/^[^#\s]+/gm));
/** A quick file that costs this much runs with `slow`, so that `npm test` keeps its budget. */
const QUICK_FILE_CPU_S = 3.5;
const LONG_TIMEOUT_S = 30_000;

/**
 * With mount and network namespaces of their own, tests that run at the same time cannot take each
 * other's ports, and a namespace that one creates cannot hold another's mounts.
 */
const SUITES = {
  quick: { slots: SLOTS / 3, namespaces: [] },
  slow: { slots: SLOTS / 2, namespaces: ['mount', 'net'] },
  // Each waits for half of its time, so that four of them keep two cores busy.
  mounted: { slots: SLOTS / 4, namespaces: ['mount', 'net'] },
};

/** Mounted files that hardly wait, and can exceed the default timeout beside others. */
const BUSY_FILES = {
  // It runs two routes at a time.
  'mounted/site_matrix': { slots: SLOTS / 2, env: { TAP_TIMEOUT: '3000' } },
  // Its writers run until the last step, so their backlog grows with the load of other tests.
  'failover/upgrade': { slots: Infinity },
  'mounted/recover': { env: { TAP_TIMEOUT: '1800' } },
};

const VARIANTS = {
  coverage: {
    has: (file) => !file.isMounted,
    conditions: () => ({
      slots: SLOTS / 2,
      // The programs that a test starts would each write coverage data that cannot be used.
      options: ['--import', 'data:text/javascript,delete process.env.NODE_V8_COVERAGE'],
    }),
  },
  long: {
    // The tests in coherence/ call nightly() through their kit.
    has: (file) => file.name.startsWith('coherence/') || ROTATING_FILES.has(file.name) ||
      /[nN]ightly\(\)/.test(readIfExists(file.path)),
    conditions: (file) => ({
      env: { SCOUTFS_NIGHTLY: '1', TAP_TIMEOUT: `${LONG_TIMEOUT_S}` },
      // One cluster alone fills 26 GiB of images, and some mounted tests download packages.
      ...file.isMounted ? { slots: Infinity, namespaces: ['mount'] } : SUITES.slow,
    }),
  },
  'sync-log': {
    has: (file) => file.suite === 'mounted' && !WITHOUT_SYNC_LOG.test(file.name),
    conditions: () => ({ env: { SCOUTFS_TEST_SYNC_LOG: '1' } }),
  },
};

export const SUITE_NAMES = Object.keys(SUITES);
export const GROUP_NAMES =
  [...SUITE_NAMES, 'unmounted', 'ci', 'rotation', ...Object.keys(VARIANTS)];

function describeFile(path) {
  const name = path.replace(/(\.slow)?\.test\.js$/, '');
  const isMounted = MOUNTED.test(name);

  let suite = 'quick';
  if (path.endsWith('.slow.test.js')) suite = 'slow';
  else if (isMounted && name !== END_TO_END) suite = 'mounted';

  return { name, path: `dist/test/${path}`, suite, isMounted, ...SUITES[suite],
    ...BUSY_FILES[name] };
}

function exceedsQuickCost(file, costs) {
  if (file.suite !== 'quick' || file.name === END_TO_END) return false;
  return !file.name.startsWith('tidy/') && expectedCost(costs, file).cpuS >= QUICK_FILE_CPU_S;
}

/** The files of a group whose path contains one of the words, or all of them. */
export function filesOf(group, words = []) {
  const files = readdirSync(join(ROOT, 'dist/test'), { recursive: true })
    .filter((path) => path.endsWith('.test.js'))
    .filter((path) => words.length === 0 || words.some((word) => path.includes(word)))
    .sort()
    .map(describeFile);

  const variant = VARIANTS[group];
  if (variant !== undefined) {
    return files.filter(variant.has)
      .map((file) => ({ ...file, ...variant.conditions(file), variant: group }));
  }
  if (group === 'unmounted') return files.filter((file) => !file.isMounted);

  // `npm test -- WORD` must find a quick file whatever it costs.
  const costs = readCosts();
  const groupOf = (file) =>
    (words.length === 0 && exceedsQuickCost(file, costs) ? 'slow' : file.suite);
  if (SUITE_NAMES.includes(group)) return files.filter((file) => groupOf(file) === group);

  return files.filter((file) => groupOf(file) !== 'quick')
    .filter((file) => ROTATING_FILES.has(file.name) === (group === 'rotation'));
}
