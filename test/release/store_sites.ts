/**
 * Lets a release write its stored sites (stored/site.ts), which all later versions must open:
 *
 *   node dist/test/release/store_sites.js BUILT-CHECKOUT NAME
 *
 * Add NAME to `RELEASES`, and run this as root with a checkout of that release. It writes only the
 * fixtures that are missing. Never delete one to make a test pass.
 */
import { execFileSync, spawnSync } from 'node:child_process';
import * as fs from 'node:fs';
import { hostname } from 'node:os';
import { dirname, join } from 'node:path';
import { HOST_ENV, prepareHost } from '../lib/example_host.js';
import { PRELUDE } from '../lib/recover_host.js';
import { repoDir, tempDir } from '../lib/shared.js';
import { ARCHIVE_SITES } from './stored/archives.js';
import { RECOVERY_SITES } from './stored/recoveries.js';
import type { Release, Site } from './stored/site.js';
import { RELEASES, fixtureOf, isWrittenBy, shellOf } from './stored/site.js';
import { VOLUME_SITES } from './stored/volumes.js';

const TIMEOUT_MS = 900_000;

/** A fake tape library starts an unbundled program for every request. */
const ENV = { ...HOST_ENV, NODE_COMPILE_CACHE: '/tmp/compile-cache' };

/** The bundle, or the plain modules that `buildRelease` leaves. */
const PROGRAMS = ['dist/program/lib/scoutfs.js', 'dist/host/cli/scoutfs.js'];

/**
 * Agents store the identity of their host, and the overlays show this machine's own state.
 * Some releases cannot unmount the copy of a mount in the host's sandboxed process.
 */
const NEUTRAL_HOST = `hostname node1; mount --make-rprivate /
rm -rf /etc/machine-id /etc/scoutfs /var/lib/scoutfs; printf '%032d\\n' 1 >/etc/machine-id`;

const PACK = `while [ -n "$(daemons)" ]; do sleep 0.1; done
cd /; rm -rf scratch/{page.sh,cwd,agent.log}
tar --numeric-owner -cSf /tmp/site.tar scratch/* backup/ root/ etc/fstab \\
  $(ls -d etc/scoutfs var/lib/scoutfs 2>/dev/null)
mv /tmp/site.tar scratch`;

function refuseLocalNames(tar: string, checkout: string): void {
  const bytes = fs.readFileSync(tar);
  // A shorter name occurs in encrypted data by chance.
  const names = [repoDir, checkout, hostname()].filter((name) => name.length > 3);

  const found = names.find((name) => bytes.includes(name));
  if (found !== undefined) throw new Error(`the site contains "${found}" of this machine`);
}

function store(site: Site, release: Release, checkout: string): void {
  const program = PROGRAMS.map((path) => join(checkout, path)).find((path) => fs.existsSync(path));
  if (program === undefined) throw new Error(`${checkout} is not built`);

  const script = ['set -e -o pipefail', NEUTRAL_HOST, `CHECKOUT=${JSON.stringify(checkout)}`,
    `printf '#!/bin/sh\\nexec node "%s" "$@"\\n' ${JSON.stringify(program)} >/.bin/scoutfs`,
    PRELUDE, shellOf(release), site.write, PACK].join('\n');
  const { dir, remove } = tempDir('scoutfs-store-site');

  try {
    const { status, stdout } = spawnSync('unshare',
      ['--uts', ...prepareHost(dir, script, [checkout])],
      { encoding: 'utf8', env: ENV, timeout: TIMEOUT_MS, killSignal: 'SIGKILL' });
    if (status !== 0) {
      console.error(`${site.name} has failed:\n${stdout}`);
      process.exitCode = 1;
      return;
    }

    const tar = join(dir, 'files', 'site.tar');
    refuseLocalNames(tar, checkout);

    const fixture = fixtureOf(site, release);
    fs.mkdirSync(dirname(fixture), { recursive: true });
    execFileSync('zstd', ['-q', '-19', '--long', tar, '-o', fixture]);
    console.log(fixture);
  } finally {
    remove();
  }
}

const [checkout, name] = process.argv.slice(2);
const release = RELEASES.find((each) => each === name);
if (checkout === undefined || release === undefined) {
  console.error(`usage: store_sites.js BUILT-CHECKOUT ${RELEASES.join('|')}`);
  process.exit(2);
}

for (const site of [...VOLUME_SITES, ...ARCHIVE_SITES, ...RECOVERY_SITES]) {
  const isMissing = isWrittenBy(site, release) && !fs.existsSync(fixtureOf(site, release));
  if (isMissing) store(site, release, fs.realpathSync(checkout));
}
