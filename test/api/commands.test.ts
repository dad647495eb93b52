/**
 * The archive interface commands without a mount: argument errors are reported before anything is
 * opened, and a path outside scoutfs gives one clear error.
 */
import t from 'tap';
import { COMMANDS } from '../../host/cli/commands.js';
import { GROUPS } from '../../host/cli/command.js';
import { main } from '../../host/cli/frame.js';
import { realEnv } from '../../host/env/env.js';

async function run(line: string, ...more: string[]):
Promise<{ status: number; out: string; err: string }> {
  let [out, err] = ['', ''];
  const words = [...line.split(' '), ...more];
  const status = await main(words, COMMANDS, realEnv, {
    out: (text) => { out += text.toString(); }, err: (text) => { err += text; },
  });
  return { status, out, err };
}

/** Upstream's, in the order of its usage text: cli.md 1.1. */
const UPSTREAM = {
  'Core admin': 'change-format-version change-quorum-config df mkfs prepare-empty-data-device '
    + 'quota-add quota-del quota-list quota-wipe quota-restore resize-devices',
  'Additional Information': 'counters list-hidden-xattrs read-xattr-index read-xattr-totals '
    + 'search-xattrs stat statfs',
  'Search Acceleration': 'get-referring-entries ino-path walk-inodes',
  'Archival Agent Support': 'get-attr-x set-attr-x move-blocks punch-offline setattr stage release '
    + 'data-waiting data-wait-err',
  'Debugging commands': 'get-fiemap get-allocated-inos print',
};

t.test('every command of upstream is there', async (t) => {
  for (const group of GROUPS.slice(-5)) {
    const want = UPSTREAM[group as keyof typeof UPSTREAM].split(' ');
    t.strictSame(COMMANDS.filter((c) => c.group === group).map((c) => c.name), want, group);
  }
  t.strictSame(COMMANDS.filter((c) => c.json === undefined).map((c) => c.name),
    // The subcommands of `tape` declare it themselves, because its protocol verbs have none.
    ['supervise', 'tape', 'fenced', 'fence-local', 'exec', 'completion'],
    'all have --json, except the daemons and those that only have a status or shell code');
});

t.test('wrong arguments', async (t) => {
  const cases: [line: string, text: RegExp][] = [
    ['quota-add -r x', /must provide --path/],
    ['quota-add -p .', /must provide --rule/],
    ['quota-list', /must provide --path/],
    ['search-xattrs', /must provide the XATTR-NAME argument/],
    ['ino-path', /must provide the INODE-NUM argument/],
    ['ino-path 0', /the inode number must not be 0/],
    ['ino-path 12x', /invalid 64bit value: '12x'/],
    ['walk-inodes size 0 -- -1', /unknown index 'size'/],
    ['walk-inodes meta_seq 0.0.0.0 1', /'0.0.0.0' must be major/],
    ['set-attr-x -v 0 f', /data_version must not be 0/],
    ['set-attr-x -t 2 f', /retention '2' must be between 0 and 1/],
    ['set-attr-x -c 12 f', /invalid time '12': it must be SECONDS.NANOSECONDS/],
    ['setattr -s 5 f', /must provide --data-version with --size/],
    ['setattr -o f', /must provide --size with --offline/],
    ['setattr -V 0 f', /data-version must not be 0/],
    ['release f', /must provide --data-version/],
    ['release -V 0 f', /data-version must not be 0/],
    ['release -V 1 -l 1Q f', /unknown suffix: 'Q'/],
    ['release -V 1 -l 16777216T f', /size too big/],
    ['stage -V 1 a', /must provide the STAGE-FILE argument/],
    ['punch-offline', /must provide the PATH argument/],
    ['punch-offline f -l 1 -V 1', /must provide --offset/],
    ['move-blocks a b -f 0 -t 0', /must provide --length/],
    ['data-waiting -I 0', /must provide --block/],
    ['data-wait-err -I 1 -V 1 -F 0 -C 1 -O read -E 5', /err '5' must be between -4095 and -1/],
    ['data-wait-err -I 1 -V 1 -F 0 -C 1 -O mmap -E -5', /op 'mmap' must be one of read, write/],
    ['get-allocated-inos', /must provide --ino/],
    ['get-fiemap -P -L f', /--physical and --logical exclude each other/],
  ];
  for (const [line, text] of cases) {
    const r = await run(line);
    t.match(r, { status: 64, out: '', err: text }, line);
  }
});

t.test('positions of the xattr index', async (t) => {
  const cases: [line: string, text: string][] = [
    ['1', 'bad index position entry argument \'1\', it must be in the form "a.b.ino"'],
    ['1.2.x', 'bad index position entry argument \'1.2.x\', it must be in the form "a.b.ino"'],
    ['256.0.0', 'initial major index position \'256\' must be between 0 and 255, inclusive.\n'],
    ['1.0.0 0.0x10.0', 'first index position 1.0.0 must be less than last index position 0.16.0\n'],
  ];
  for (const [line, text] of cases) {
    const r = await run(`read-xattr-index ${line}`);
    t.match(r, { status: 1, out: '' }, line);
    t.ok(r.err.startsWith(text), r.err);
    t.ok(r.err.endsWith('scoutfs: read-xattr-index failed: Invalid argument (22)\n'), r.err);
  }
});

t.test('rules that cannot be read', async (t) => {
  t.match(await run('quota-add -p . -r', '1 2'), {
    status: 1, out: /^invalid quota rule '1 2': it must have 7 parts/,
    err: 'scoutfs: quota-add failed: Invalid argument (22)\n',
  });
  t.match(JSON.parse((await run('quota-add --json -p . -r', '1 2')).out),
    { error: { errno: 'EINVAL', message: /7 parts/ } });
});

t.test('another file system', async (t) => {
  const fails = (name: string, what: string): object => ({
    status: 1, out: '',
    err: `${what}: Inappropriate ioctl for device (25)\n`
      + `scoutfs: ${name} failed: Inappropriate ioctl for device (25)\n`,
  });
  t.strictSame(await run('walk-inodes -p / meta_seq 0 1'),
    fails('walk-inodes', 'walk_inodes ioctl failed'));
  t.strictSame(await run('get-attr-x /etc/passwd'),
    fails('get-attr-x', 'attr_x ioctl failed on \'/etc/passwd\''));
  t.strictSame(await run('ino-path -p /nonexistent 5'), {
    status: 1, out: '', err: 'failed to open \'/nonexistent\': No such file or directory (2)\n'
      + 'scoutfs: ino-path failed: No such file or directory (2)\n',
  });
  t.strictSame(await run('stat /etc/passwd'),
    { status: 0, out: '', err: 'ioctl failed: Inappropriate ioctl for device (25)\n' });
});
