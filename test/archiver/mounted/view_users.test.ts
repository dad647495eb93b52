/** What the kernel lets users read in `archive mount --users` (docs/reference/user-restore.md). */
import * as fs from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import t from 'tap';
import type { ToolIo } from '../../../host/admin/io.js';
import { parsePolicy } from '../../../host/archiver/policy/parser.js';
import { Directory } from '../../../host/archiver/restore/directory.js';
import { Recovery } from '../../../host/archiver/restore/recovery.js';
import { CurrentPermissions } from '../../../host/archiver/restore/user/current_permissions.js';
import { readKnownParts } from '../../../host/archiver/restore/user/known_parts.js';
import { ACCESS_ACL, archivedProtection } from '../../../host/archiver/restore/user/rights.js';
import { UserAccess } from '../../../host/archiver/restore/user/user_access.js';
import { History } from '../../../host/archiver/view/history.js';
import { openMountedVolume } from '../../../host/archiver/volume/mounted_volume.js';
import { recoveryEffects } from '../../../host/cli/archive/recovery.js';
import { realEnv } from '../../../host/env/env.js';
import type { Peer } from '../../../host/env/os/agent_socket.js';
import { seeded } from '../../lib/core.js';
import { isRunning, skipWithout, skipWithoutFuse } from '../../lib/mounted.js';
import { seedRange } from '../../lib/seeds.js';
import { until } from '../../lib/until.js';
import { SafetyRig, TIMEOUT_MS } from '../safety_rig.js';
import type { Files, Item } from '../view/audience_oracle.js';
import {
  RandomChanges, USERS, describe, itemsOf, kernelOpens, pathOf, restoreAllows,
} from '../view/audience_oracle.js';
import { mountView, must, run, start, timeName } from '../view_rig.js';

t.setTimeout(TIMEOUT_MS);
const HOW = { skip: skipWithoutFuse() || skipWithout('setfattr'), timeout: TIMEOUT_MS };
/** The manual's promise. */
const EFFECT_MS = 5000;
const AREAS = 8;
const ROUNDS = 3;

/** Both are in the group 3000. */
const [OWNER, COLLEAGUE] = USERS as [Peer, Peer];
const WITHDRAWN = ['chmod', 'saved', 'moved', 'given/f', 'locked/f', 'regrouped'];

const as = ({ uid, gid, groups }: Peer): string =>
  `setpriv --reuid ${uid} --regid ${gid} --groups ${groups.join()}`;

/** Those of the files from which the user gets their name, which is what they first contain. */
async function readable(user: Peer, cwd: string, names: string[]): Promise<string[]> {
  const { out } = await run(`${as(user)} cat ${names.join(' ')}`, { cwd });
  return out.split('\n').slice(0, -1);
}

function realFiles(rig: SafetyRig): Files {
  return {
    modeOf: (path) => fs.lstatSync(rig.file(path), { throwIfNoEntry: false })?.mode ?? null,
    mkdir: (path) => { fs.mkdirSync(rig.file(path)); },
    write: (path) => { fs.appendFileSync(rig.file(path), path); },
    protect(path, permissions, acl) {
      fs.chmodSync(rig.file(path), permissions);
      if (acl !== null) rig.sh(`setfattr -n ${ACCESS_ACL} -v 0x${acl.toString('hex')} ${path}`);
    },
    chown: (path, uid, gid) => { fs.chownSync(rig.file(path), uid, gid); },
    rename: (from, to) => { fs.renameSync(rig.file(from), rig.file(to)); },
    link: (from, to) => { fs.linkSync(rig.file(from), rig.file(to)); },
    removeTree: (path) => { fs.rmSync(rig.file(path), { recursive: true }); },
  };
}

function openRecovery(rig: SafetyRig, access?: UserAccess): Promise<Recovery> {
  const ignore = (): void => undefined;
  const io: ToolIo = { env: realEnv, style: (_, text) => text, out: ignore, err: ignore };
  return Recovery.open(recoveryEffects(io),
    parsePolicy(fs.readFileSync(rig.policy), rig.policy), null,
    access ? { forUser: { access, log: ignore } } : {});
}

async function verdictsOfRestore(rig: SafetyRig, user: Peer, items: Item[]): Promise<boolean[]> {
  await using volume = await openMountedVolume(rig.mnt);
  await using root = await Directory.open(volume.root.self);
  const access =
    new UserAccess(user, new CurrentPermissions(user, volume, root), await readKnownParts(volume));
  await using recovery = await openRecovery(rig, access);
  await recovery.narrow({ paths: [[]], withTrees: true });

  const verdicts = [];
  for (const item of items) verdicts.push(await restoreAllows(access, item));
  return verdicts;
}

async function verdictsOfView(rig: SafetyRig, user: Peer, paths: string[]): Promise<boolean[]> {
  fs.writeFileSync(rig.path('paths'), `${paths.join('\n')}\n`);
  const loop = 'while read -r path; do test -r "$path"; echo $?; done';
  const out = await must(`${as(user)} bash -c '${loop}' <${rig.path('paths')}`);
  return out.trim().split('\n').map((status) => status === '0');
}

t.test('a shared view', HOW, async (t) => {
  const rig = await SafetyRig.start(t, ['near']);
  const dir = rig.path('view');
  fs.chmodSync(rig.dir, 0o755);

  await t.test('withdrawn access ends within 5 s, and outlasts a deletion', HOW, async (t) => {
    rig.sh(`mkdir w; cd w; mkdir given locked; mkdir -m 700 private
      for f in ${WITHDRAWN.join(' ')} opened deleted edited own purged; do echo $f >$f; done
      chown -R 2001:3000 *; chown -R 2002 given
      chmod 600 opened own; chmod 660 regrouped edited deleted`);
    rig.mustArchive('run', '--once');
    const then = await timeName();
    await mountView(t, rig, dir, ['-p', rig.mnt, '--users']);
    const cwd = fs.realpathSync(`${dir}/${then}/w`);

    const open = [...WITHDRAWN, 'deleted', 'purged'];
    t.strictSame(await readable(COLLEAGUE, cwd, [...open, 'opened', 'own']), open, 'at first');

    // A cache that each use renews would never expire.
    const reader =
      start(`while :; do cat ${open.join(' ')} &>/dev/null || :; sleep 0.2; done`, { cwd });
    t.teardown(() => { reader.child.kill(); });

    const check = async (when: string): Promise<void> => {
      await sleep(EFFECT_MS);
      t.strictSame(await readable(COLLEAGUE, cwd, [...open, 'opened']), ['deleted'], when);
      t.match(await run(`${as(COLLEAGUE)} ls locked`, { cwd }),
        { out: /^$/, err: /Permission denied/ }, 'a closed directory');
      t.strictSame(await readable(OWNER, cwd, ['own', 'saved', 'edited', 'purged']),
        ['own', 'saved', 'edited'], 'the owner');
    };

    rig.sh('rm w/purged');
    rig.mustArchive('run', '--once');
    rig.mustArchive('purge', '--confirm', rig.file('w/purged'));
    rig.sh(`cd w; chmod 600 chmod; sed -i s/$/2/ saved edited; chmod 600 saved; mv moved private
      chown -R 2003 given; chmod -R go= given; chmod 700 locked; chgrp 3002 regrouped
      chmod 644 opened; chown 2002 edited; rm deleted own`);
    await check('before the next catalogue part');

    rig.mustArchive('run', '--once');
    rig.sh('cd w; rm -r chmod saved private/moved given locked regrouped');
    rig.mustArchive('run', '--once');
    await check('after the deletion');
  });

  await t.test('nothing is setuid or a usable device', HOW, async (t) => {
    rig.sh(`mkdir s; cd s; cp /bin/true program; chown 2001:3000 program; chmod 6755 program
      mknod -m 666 character c 1 3; mknod -m 666 block b 7 0; chown 2001 character block`);
    rig.mustArchive('run', '--once');
    await mountView(t, rig, dir, ['-p', rig.mnt, '--users']);

    t.equal(await must(`stat -c '%n %u %a %t:%T' *`, { cwd: `${dir}/latest/s` }),
      'block 0 600 0:0\ncharacter 0 600 0:0\nprogram 2001 755 0:0\n');
  });

  await t.test("root's copy gets no false owner after a chown", HOW, async (t) => {
    rig.sh(`mkdir c; cd c; for f in recorded live kept of-root; do echo $f >$f; done
      chown 2001:3000 recorded live kept`);
    rig.mustArchive('run', '--once');
    const then = await timeName();
    rig.sh('cd c; chown 2002 recorded of-root');
    rig.mustArchive('run', '--once');
    rig.sh('chown 2002 c/live');
    const view = await mountView(t, rig, dir, ['-p', rig.mnt, '--users']);

    const copy = rig.path('copy');
    t.match(await run(`cp -a ${dir}/${then}/c ${copy}`), { status: 1, err: /Permission denied/ });
    t.equal(await must(`stat -c '%n %u' *`, { cwd: copy }), 'kept 2001\nof-root 0\n');
    await until(() => /c\/recorded: .*scoutfs archive restore/.test(view.err), 'it logs a remedy');
    t.strictSame(await readable(COLLEAGUE, `${dir}/${then}/c`, ['recorded', 'live']),
      ['recorded', 'live'], 'users do not copy owners');
  });

  for (const seed of seedRange(1)) {
    await t.test(`it grants nothing that restore denies, seed ${seed}`, HOW, async (t) => {
      const changes = new RandomChanges(realFiles(rig), seeded(seed));
      const areas = Array.from({ length: AREAS }, (_, i) => `${seed}.${i}`);
      for (const area of areas) await changes.populate(area);

      // The last changes are in no part.
      for (let round = 0; round < ROUNDS; round++) {
        rig.mustArchive('run', '--once');
        for (const area of [...areas, ...areas]) await changes.change(area);
      }
      await mountView(t, rig, dir, ['-p', rig.mnt, '--users']);

      await using history = await History.open(await openRecovery(rig));
      const items = await itemsOf(history.listing);
      const paths = items.map((item) =>
        `${dir}/@${((item.tree.head.timeMs + 1) / 1000).toFixed(3)}/${pathOf(item)}`);

      const leaks: string[] = [];
      const counts = { restore: 0, view: 0, onlyArchivedModes: 0 };
      for (const user of USERS) {
        const byRestore = await verdictsOfRestore(rig, user, items);
        const byView = await verdictsOfView(rig, user, paths);
        for (const [i, item] of items.entries()) {
          const lines = [item.root, ...item.entries.map(({ inode }) => inode)];
          if (byView[i] && !byRestore[i]) leaks.push(describe(user, item));
          counts.restore += Number(byRestore[i]);
          counts.view += Number(byView[i]);
          counts.onlyArchivedModes +=
            Number(!byRestore[i] && kernelOpens(user, lines.map(archivedProtection)));
        }
      }

      t.strictSame(leaks.slice(0, 5), []);
      const { view, restore, onlyArchivedModes } = counts;
      t.ok(view > 0.8 * restore, `the view grants ${view} of ${restore}`);
      t.ok(onlyArchivedModes > 20, `archived modes would leak ${onlyArchivedModes}`);
    });
  }

  await t.test('the volume unmounts while a user walks the view', HOW, async (t) => {
    await mountView(t, rig, dir, ['-p', '.', '--users'], rig.mnt);
    const cwd = fs.realpathSync(`${dir}/latest/w`);
    const walker =
      start(`while :; do ${as(OWNER)} ls -lR .. &>/dev/null || :; echo; done`, { cwd });
    t.teardown(() => { walker.child.kill(); });
    await until(() => walker.out !== '', 'the first walk ends');

    // Without the retries of `rig.umount`.
    const pid = rig.daemonPid;
    t.match(await run(`umount -i ${rig.mnt}`), { status: 0, err: /^$/ });
    await until(() => !isRunning(pid), 'the daemon exits');

    await sleep(EFFECT_MS);
    t.strictSame(await readable(OWNER, cwd, ['opened']), [], 'users are denied meanwhile');
    rig.mount();
    await until(async () => (await readable(OWNER, cwd, ['opened'])).length === 1,
      'users can read again');
  });
});
