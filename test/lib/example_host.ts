/**
 * A disposable host for shell examples: private mount, network and PID namespaces, and a root
 * directory in which /etc, /usr and /var are overlays and the example devices are sparse files.
 * As under systemd, its mounts are shared, and a sandboxed process has copies of them.
 * Nothing that an example installs, mounts or starts outlives its page.
 */
import { spawnSync } from 'node:child_process';
import { mkdirSync, realpathSync, writeFileSync } from 'node:fs';
import { dirname, join, relative } from 'node:path';
import { parseExamples, scriptOf } from './doc_examples.js';
import { skipWithoutFuse } from './mounted.js';
import { programPath, repoDir, tempDir } from './shared.js';

const PAGE_TIMEOUT_MS = 240_000;
const OUTPUT_LINES = 25;

/** Arguments: scratch directory, node, the scoutfs program, directories to expose read-only. */
const HOST = `set -e
scratch=$1 node=$2 program=$3 root=$1/root; shift 3
mount -t tmpfs -o mode=755 none "$root"; cd "$root"
mkdir -p .layers .old .bin dev proc sys run tmp root mnt/archive archive backup scratch
chmod 1777 tmp
for d in bin sbin lib lib32 lib64 etc usr var; do
  if [ -L "/$d" ]; then cp -P "/$d" .
  elif [ -d "/$d" ]; then
    mkdir "$d" ".layers/$d" ".layers/$d.work"
    mount -t overlay -o "lowerdir=/$d,upperdir=.layers/$d,workdir=.layers/$d.work" none "$d"
  fi
done
# A new target on tmpfs is refused.
for d in archive backup; do
  mkdir .layers/$d{,.work,.lower}
  mount -t overlay -o lowerdir=.layers/$d.lower,upperdir=.layers/$d,workdir=.layers/$d.work none $d
done
for d; do mkdir -p ".$d"; mount --bind -o ro "$d" ".$d"; done
mount --bind "$scratch/files" scratch
mount --rbind /sys sys
mount -t proc none proc
cp -a /dev/{null,zero,random,urandom,fuse} dev
! cp -a /dev/loop-control dev || for nr in {0..99}; do mknod dev/loop$nr b 7 $nr; done
ln -s /proc/self/fd dev/fd
ln -s fd/0 dev/stdin; ln -s fd/1 dev/stdout; ln -s fd/2 dev/stderr
for d in meta data newmeta newdata; do
  truncate -s 64G "scratch/$d"; chmod 600 "scratch/$d"; ln -s "/scratch/$d" "dev/$d"
done
ln -s "$node" .bin/node
printf '#!/bin/sh\\nexec node "%s" "$@"\\n' "$program" > .bin/scoutfs; chmod +x .bin/scoutfs
ip link set lo up
for n in 1 2 3; do ip address add "10.0.0.$n/32" dev lo; done
pivot_root . .old; umount -i -l /.old
mount --make-rshared /; setsid -f unshare --mount --propagation slave tail -f /dev/null
rm -f /etc/fstab; touch /etc/fstab
grep -lsZ 'scoutfs install-helpers' /sbin/{,u}mount.* | xargs -0 rm -f
mkdir /scratch/cwd; cd /scratch/cwd
PATH=/.bin:$PATH exec bash /scratch/page.sh`;

/** What `<!-- setup: mounted -->` and `<!-- setup: archived -->` call. */
const PRELUDE = `mounted() {
  scoutfs mkfs -Q 0,10.0.0.1,12345 /dev/meta /dev/data &&
  scoutfs mount -o metadev_path=/dev/meta,quorum_slot_nr=0 /dev/data /mnt/archive
}
archived() {
  printf 'targets: {near: {folder: /archive/near}}\\nafter: 0s\\n' > /root/policy.yaml &&
  mounted && scoutfs archive init -p /mnt/archive /root/policy.yaml
}
`;

export function skipWithoutHost(): false | string {
  const missing = ['unshare', 'pivot_root', 'ip', 'nft']
    .find((tool) => spawnSync(tool, ['-V']).error !== undefined);
  return skipWithoutFuse() || (missing === undefined ? false : `no ${missing}`);
}

/** The environment of a host's script. */
export const HOST_ENV = {
  HOME: '/root', PATH: '/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin',
};

/**
 * Prepares a host that runs `script`. Its /scratch is `dir`/files.
 * @param checkout has the program that the host knows as `scoutfs`
 * @returns the arguments of unshare(1)
 */
export function prepareHost(dir: string, script: string, exposedDirs: readonly string[],
  checkout = repoDir): string[] {
  for (const name of ['root', 'files']) mkdirSync(join(dir, name), { recursive: true });
  writeFileSync(join(dir, 'files', 'page.sh'), script);

  const checkouts = [repoDir, checkout].flatMap((each) => [each, join(each, 'node_modules')]);
  const exposed = [...checkouts, dirname(process.execPath), ...exposedDirs]
    .map((path) => realpathSync(path))
    // The overlay shows /usr already, and a package has to install into it.
    .filter((path) => !/^\/usr\/(local\/)?bin$/.test(path));
  const program = realpathSync(join(checkout, relative(repoDir, programPath('scoutfs'))));

  return ['--mount', '--net', '--pid', '--fork', '--kill-child', '--propagation', 'private',
    'bash', '-c', `exec 2>&1; ${HOST}`, 'bash', dir, process.execPath, program,
    ...new Set(exposed)];
}

/** Runs the examples of a page. The namespaces end with the script, and so do its daemons. */
export function runPage(markdown: string, exposedDirs: readonly string[] = [],
  timeoutMs = PAGE_TIMEOUT_MS): { status: number | null; output: string } {
  const { dir, remove } = tempDir('scoutfs-examples');
  try {
    const args = prepareHost(dir, PRELUDE + scriptOf(parseExamples(markdown)), exposedDirs);
    const r = spawnSync('unshare', args, {
      encoding: 'utf8', timeout: timeoutMs, killSignal: 'SIGKILL',
      stdio: ['ignore', 'pipe', 'pipe'], env: HOST_ENV,
    });
    const lines = `${r.stdout}${r.stderr}`.split('\n');
    const step = lines.filter((line) => line.startsWith('== line ')).pop() ?? 'before the examples';
    return { status: r.status, output: [step, ...lines.slice(-OUTPUT_LINES)].join('\n') };
  } finally {
    remove();
  }
}

export const block = (shell: string): string => `\`\`\`sh\n${shell}\n\`\`\`\n`;
