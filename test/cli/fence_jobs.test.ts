/**
 * The jobs of the fencing daemon, with mock programs and agents. A request is a plain directory.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import type { Test } from 'tap';
import type { FenceRequest, FenceSetup } from '../../host/admin/fencing/jobs.js';
import { FenceJobs } from '../../host/admin/fencing/jobs.js';
import { realClock } from '../../host/env/clock.js';
import { parseIpv4 } from '../../host/env/net.js';
import { errnoError } from '../../host/observe/errors.js';
import { isRunning } from '../lib/mounted.js';
import { until } from '../lib/until.js';

/** Reports success when it is signalled, and leaves the pid of its child. */
const HANG = 'trap "exit 0" TERM INT HUP; sleep 600 & echo $! > pid.$rid; wait';
const AGENT = 'case $(cat) in *action=off*) echo off >> calls ;; *) exit 2 ;; esac';

/** Both scripts run in the test's directory. The table has one host, 10.0.0.1. */
function setUp(t: Test, scripts: { program?: string; agent?: string; liveRid?: string },
  over: Partial<FenceSetup> = {}) {
  const dir = t.testdir();
  const script = (name: string, body: string): string => {
    fs.writeFileSync(join(dir, name),
      `#!/bin/sh\ncd "${dir}"; rid=$SCOUTFS_FENCED_REQ_RID\n${body}\n`, { mode: 0o755 });
    return join(dir, name);
  };
  const setup: FenceSetup = {
    delayMs: 100, timeoutMs: 30_000, parallelMax: 32, agentsPath: '', runArgs: [],
    run: scripts.program === undefined ? '' : script('program', scripts.program),
    devices: scripts.agent === undefined ? [] : [{ where: 'table', addrs: [parseIpv4('10.0.0.1')],
      agent: script('agent', scripts.agent), parameters: new Map() }],
    variables: new Map(), exported: { PATH: process.env['PATH'] ?? '' }, ...over,
  };
  const lines: string[] = [];
  const log = (line: string): void => { lines.push(line); };
  const net = { isLocal: () => false };
  const verifyOff = ({ rid }: FenceRequest): Promise<string | null> =>
    Promise.resolve(rid === scripts.liveRid ? 'it still answers' : null);
  const jobs =
    new FenceJobs({ clock: realClock, net, setup: () => setup, verifyOff, out: log, err: log });
  t.teardown(() => { jobs.stop(); });
  const read = (path: string): string =>
    fs.existsSync(join(dir, path)) ? fs.readFileSync(join(dir, path), 'utf8').trim() : '';
  const request = (rid: string): FenceRequest => {
    if (fs.mkdirSync(join(dir, rid), { recursive: true }) !== undefined) {
      for (const flag of ['fenced', 'error']) fs.writeFileSync(join(dir, rid, flag), '0');
    }
    return { ident: 'f', dir: join(dir, rid), rid, ipv4Addr: '10.0.0.1', reason: 'test' };
  };
  return {
    dir, jobs, lines, read,
    poll: (...rids: string[]) => jobs.poll(() => Promise.resolve(rids.map(request))),
    /** The flags that are set. */
    result: (rid: string) => ['fenced', 'error'].filter((f) => read(`${rid}/${f}`) === '1').join(),
  };
}

t.test('requests run concurrently, each of them once', async (t) => {
  const s = setUp(t,
    { program: 'echo $rid >> calls; until [ $(wc -l < calls) -ge 3 ]; do sleep 0.02; done' });
  await s.poll('a', 'b');
  await s.poll('a', 'b', 'c');
  await s.jobs.ended();
  t.strictSame(['a', 'b', 'c'].map(s.result), ['fenced', 'fenced', 'fenced']);
  t.strictSame(s.read('calls').split('\n').sort(), ['a', 'b', 'c']);
});

t.test('a hung program blocks no other request, and a stopped one has not succeeded', async (t) => {
  const s = setUp(t, { program: `[ $rid = b ] || { ${HANG}; }` });
  await s.poll('a');
  await until(() => s.read('pid.a') !== '' && s.read('a/progress') === '1', 'progress');
  fs.rmSync(join(s.dir, 'a', 'progress'));
  await s.poll('a', 'b');
  await until(() => s.result('b') === 'fenced', 'the later request is fenced');
  await until(() => s.read('a/progress') === '1', 'progress is reported again');
  s.jobs.stop();
  await s.jobs.ended();
  t.equal(s.result('a'), '', 'the request stays open');
  await until(() => !isRunning(Number(s.read('pid.a'))), 'its child has exited');
});

t.test('a program that times out has failed', async (t) => {
  const s = setUp(t, { program: HANG }, { timeoutMs: 1000 });
  await s.poll('a');
  await s.jobs.ended();
  t.equal(s.result('a'), 'error');
  t.match(s.lines.join('\n'), /program did not finish within 1 s and was killed/);
  await until(() => !isRunning(Number(s.read('pid.a'))), 'its child has exited');
});

t.test('after a failed program the agents run, if the request is still open', async (t) => {
  const s = setUp(t, { program: '[ $rid = a ] || rm $rid/fenced; exit 1', agent: AGENT });
  await s.poll('withdrawn');
  await s.jobs.ended();
  t.strictSame([s.result('withdrawn'), s.read('calls')], ['', '']);
  await s.poll('a');
  await s.jobs.ended();
  t.strictSame([s.result('a'), s.read('calls')], ['fenced', 'off']);
});

t.test('a request fails if its mount outlives the power-off', async (t) => {
  const s = setUp(t, { agent: AGENT, liveRid: 'a' });
  await s.poll('a', 'b');
  await s.jobs.ended();
  t.strictSame(['a', 'b'].map(s.result), ['error', 'fenced']);
  t.match(s.lines.join('\n'), 'error: rid a: it still answers');
});

t.test('the mounts of one host share a power-off that began after their requests', async (t) => {
  const s = setUp(t, { agent: `${AGENT}; until [ -e go ]; do sleep 0.02; done` });
  await s.poll('a', 'b');
  await until(() => s.read('calls') === 'off', 'the first power-off has begun');
  await s.poll('a', 'b', 'c');
  fs.writeFileSync(join(s.dir, 'go'), '');
  await s.jobs.ended();
  t.strictSame(['a', 'b', 'c'].map(s.result), ['fenced', 'fenced', 'fenced']);
  t.equal(s.read('calls'), 'off\noff');
});

t.test('nothing runs for a request that has closed since the scan', async (t) => {
  for (const scripts of [{ program: 'echo $rid >> calls' }, { agent: AGENT }]) {
    const s = setUp(t, scripts);
    fs.mkdirSync(join(s.dir, 'withdrawn'));
    await s.poll('withdrawn');
    await s.jobs.ended();
    t.strictSame([s.read('calls'), s.result('withdrawn')], ['', '']);
  }
});

t.test('a request that closes while it waits for a power-off causes no other', async (t) => {
  const s = setUp(t, { agent: `${AGENT}; until [ -e go ]; do sleep 0.02; done` });
  await s.poll('a');
  await until(() => s.read('calls') === 'off', 'the first power-off has begun');
  await s.poll('a', 'b');
  await until(() => s.read('b/progress') === '1', 'the second request waits');
  fs.rmSync(join(s.dir, 'b', 'fenced'));
  fs.writeFileSync(join(s.dir, 'go'), '');
  await s.jobs.ended();
  t.strictSame([s.result('a'), s.result('b'), s.read('calls')], ['fenced', '', 'off']);
});

t.test('a program that may not be signalled has failed at its time limit', async (t) => {
  const s = setUp(t, { program: 'while grep -qs 0 a/error; do sleep 0.1; done' },
    { timeoutMs: 100 });
  t.capture(process, 'kill', () => { throw errnoError('EPERM'); });
  await s.poll('a');
  await s.jobs.ended();
  t.equal(s.result('a'), 'error');
  t.match(s.lines.join('\n'), /did not finish within 0.1 s and cannot be killed/);
});

t.test('requests beyond the limit wait, and report progress meanwhile', async (t) => {
  const s = setUp(t, { program: 'mkdir lock || exit; echo $rid >> calls\n' +
    'until [ -e c/progress ]; do sleep 0.02; done; rm -f b/fenced; rmdir lock' },
  { parallelMax: 1 });
  await s.poll('a', 'b', 'c');
  await s.jobs.ended();
  t.strictSame(['a', 'b', 'c'].map(s.result), ['fenced', '', 'fenced']);
  t.equal(s.read('calls'), 'a\nc', 'the request that was withdrawn is skipped');
});
