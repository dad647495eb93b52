/**
 * What `archive mount` asks of its targets: nothing for walkers, no tape and no thaw. A stalled
 * target holds up only its own readers, and signals end their wait.
 */
import * as fs from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import t from 'tap';
import { skipWithoutFuse } from '../../lib/mounted.js';
import { repoDir } from '../../lib/shared.js';
import { SHORT_WAIT_MS, until } from '../../lib/until.js';
import { SafetyRig, TIMEOUT_MS } from '../safety_rig.js';
import { archive, mountView, must, run, start, startBucket } from '../view_rig.js';

t.setTimeout(TIMEOUT_MS);
const HOW = { skip: skipWithoutFuse(), timeout: TIMEOUT_MS };
const HANDLES_SIGALRM = `exec python3 -c 'if 1:
  import signal, sys
  signal.signal(signal.SIGALRM, lambda *_: sys.exit(7))
  open("waiting", "rb").read()'`;

t.test('a view of a bucket and a tape', HOW, async (t) => {
  const rig = await SafetyRig.mounted(t);
  const { s3, target } = await startBucket(t, rig);
  const [dir, calls] = [rig.path('view'), rig.path('calls')];
  const cwd = `${dir}/latest`;
  const downloads = () =>
    s3.requests.filter(({ op, key }) => op === 'GetObject' && key.startsWith('c/')).length;
  const mustArchive = async (...words: string[]) => {
    const { status, err } = await archive(rig, ...words, '-p', rig.mnt);
    if (status !== 0) throw new Error(`archive ${words.join(' ')}: ${err}`);
  };
  const writePolicy = (otherTargets = '', rule = '') => {
    fs.writeFileSync(rig.policy, `after: 0s
targets: {near: ${target}, tape: {command: ${rig.path('tape')}, sequential: true}${otherTargets}}
rules: [${rule}{match: "**/taped", copies: [tape]}, {copies: [tape, near]}]\n`);
    return rig.policy;
  };

  fs.mkdirSync(rig.path('store/tape'), { recursive: true });
  fs.writeFileSync(rig.path('tape'), `#!/bin/bash
echo "$*" >>${calls}
STORE_ROOT=${rig.path('store')} exec bash ${repoDir}/examples/command-target.sh "$@"
`, { mode: 0o755 });
  await mustArchive('init', writePolicy());
  rig.sh(`mkdir small; for i in $(seq 300); do echo $i >small/$i; done
    echo word | tee taped >frozen; for f in waiting film; do head -c 7M /dev/urandom >$f; done`);
  await mustArchive('run', '--once');

  const view = await mountView(t, rig, dir, ['-p', rig.mnt]);
  s3.requests.length = 0;
  fs.writeFileSync(calls, '');

  await t.test('walkers download nothing', async (t) => {
    t.equal((await run(`grep -r word ${dir}`)).status, 1);
    await must(`tar -C ${dir} -cf ${rig.path('all.tar')} .; du -s ${dir}`);
    t.match(await must(`find ${dir} -printf %y`), /^dll+$/, 'the top has only symlinks');
    t.equal(await must('ls -lR >/dev/null; find -type f | wc -l', { cwd: `${cwd}/` }), '304\n');
    t.equal(downloads(), 0);

    await must(`diff -r ${cwd}/small ${rig.file('small')}`);
    t.ok(downloads() > 0 && downloads() <= 15, `300 small files take ${downloads()} requests`);
  });

  await t.test('a stalled download', HOW, async (t) => {
    let resume = (): void => undefined;
    const stall = new Promise<void>((resolve) => { resume = resolve; });
    s3.fault = ({ op, key }, serve) =>
      (op === 'GetObject' && key.startsWith('c/') ? stall.then(serve) : serve());
    t.teardown(resume);

    const before = downloads();
    const read = (script: string) => start(`cd ${cwd}; ${script}`);
    const patient = read(`cmp waiting ${rig.file('waiting')}`);
    await until(() => downloads() > before, 'the download has begun');
    const [killed, alarmed] = [read('exec cat waiting'), read(HANDLES_SIGALRM)];
    for (const { child } of [killed, alarmed]) {
      await until(() => /request_wait|fuse/.test(fs.readFileSync(`/proc/${child.pid}/wchan`, 'utf8'))
        && fs.existsSync(`/proc/${child.pid}/fd/3`), 'the reader waits');
    }
    await sleep(200);

    t.equal(await must(`cd ${cwd}; cat small/7; ls small | wc -l`), '7\n300\n', 'others go on');
    killed.child.kill('SIGKILL');
    alarmed.child.kill('SIGALRM');
    await until(() => killed.child.signalCode !== null, 'SIGKILL ends the wait', SHORT_WAIT_MS);
    await until(() => alarmed.child.exitCode === 7, 'the handler runs', SHORT_WAIT_MS);

    resume();
    t.equal(await patient.ended, 0, 'the remaining reader gets the file');
  });

  await t.test('the view follows a new target', HOW, async (t) => {
    const rule = '{match: "**/moved", copies: [added]}, ';
    await mustArchive('policy', writePolicy(`, added: ${rig.folder('added')}`, rule));
    rig.sh('echo moved >moved');
    await mustArchive('copy', rig.file('moved'));

    await until(async () => (await run(`test -e ${cwd}/moved`)).status === 0, 'latest advances');
    t.equal(await must(`cat ${cwd}/moved`), 'moved\n');
    t.match(view.err, /policy has changed/);
  });

  await t.test('no tape is loaded, and nothing is thawed', HOW, async (t) => {
    for (const [key, object] of s3.objects) if (key.startsWith('c/')) object.storageClass = 'GLACIER';

    for (const name of ['taped', 'frozen']) {
      await until(async () => (await run(`: <${cwd}/${name}`)).err.includes('No medium found'),
        `the open of ${name} fails`, 2 * SHORT_WAIT_MS);
    }
    t.match(await run(`grep -rs word ${cwd}/`), { status: 2, out: /^$/ });
    t.equal(s3.count('RestoreObject'), 0);
    t.notMatch(fs.readFileSync(calls, 'utf8'), /^get c\//m);
  });
});

t.test('a view reads from the other target while one is silent', HOW, async (t) => {
  const rig = await SafetyRig.mounted(t);
  const { s3, target } = await startBucket(t, rig);
  const near = target.replace('}', ', timeout: 1h}');
  // Without the rule, the directory would be read first.
  fs.writeFileSync(rig.policy, `after: 0s\ntargets: {near: ${near}, far: ${rig.folder('far')}}\n`
    + 'rules: [{copies: [near, far]}]\n');
  rig.sh('echo text >f');
  for (const words of [['init', rig.policy], ['run', '--once']]) {
    t.equal((await archive(rig, ...words, '-p', rig.mnt)).status, 0);
  }

  const dir = rig.path('view');
  await mountView(t, rig, dir, ['--policy', rig.policy]);
  let stalls = 0;
  s3.fault = ({ op, key }, serve) => {
    if (op !== 'GetObject' || !key.startsWith('c/')) return serve();
    stalls++;
    return new Promise(() => undefined);
  };

  t.equal(await must(`timeout -s KILL 45 cat ${dir}/latest/f`), 'text\n');
  t.equal(stalls, 1);
});
