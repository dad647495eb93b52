/**
 * The table of fence devices, and what counts as a confirmed power-off, with scripted agents.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { powerOff } from '../../host/admin/fencing/agent.js';
import type { FenceDevice } from '../../host/admin/fencing/agent_table.js';
import { readAgentTable } from '../../host/admin/fencing/agent_table.js';
import { realClock } from '../../host/env/clock.js';
import { parseIpv4 } from '../../host/env/net.js';
import { isRunning } from '../lib/mounted.js';
import { until } from '../lib/until.js';

const HOST = parseIpv4('10.0.0.1');
const dir = t.testdir();
const path = join(dir, 'table');
const context = { clock: realClock, timeoutMs: 60_000, env: { PATH: process.env['PATH'] ?? '' } };

/** Records its arguments and input, echoes the input, and exits as its parameters say. */
const agent = join(dir, 'fence_script');
fs.writeFileSync(agent, `#!/bin/sh
input=$(cat)
printf '%s\\n' "arguments $#" "$input" >> "$0.calls"
echo "$input" >&2
case "$input" in *hang=1*) sleep 600 & echo $! > "$0.pid"; wait ;; esac
case "$input" in *helper=1*) sleep 600 & echo $! >> "$0.helpers" ;; esac
exit "$(echo "$input" | sed -n "s/^$(echo "$input" | sed -n 's/^action=//p')_exit=//p")"
`, { mode: 0o755 });

function table(bytes: string | Buffer): Promise<FenceDevice[]> {
  fs.writeFileSync(path, bytes, { mode: 0o600 });
  return readAgentTable(path);
}

t.test('a table parses the same in any encoding and line ending', async (t) => {
  const text = `# it's é\n\n 10.0.0.1,10.0.9.1\t${agent} a=1 b='x "y" #' c=$d#\\ e=  # it's\n`;
  const windows = text.replaceAll('\n', '\r\n');
  for (const [what, bytes] of Object.entries({
    plain: text, BOM: `\ufeff${text}`, CRLF: windows, CR: text.replaceAll('\n', '\r'),
    'no final newline': text.trimEnd(), 'UTF-16': Buffer.from(`\ufeff${windows}`, 'utf16le'),
  })) {
    t.strictSame(await table(bytes), [{
      where: `${path}: line 3`, addrs: [HOST, parseIpv4('10.0.9.1')], agent,
      parameters: new Map([['a', '1'], ['b', 'x "y" #'], ['c', '$d#\\'], ['e', '']]),
    }], what);
  }
});

t.test('an error names the line and never a secret', async (t) => {
  for (const [line, why] of [
    [`127.0.0.010 ${agent}`, '\'127.0.0.010\' has a leading zero'],
    [`10.0.0.256 ${agent}`, '\'10.0.0.256\' is not IPv4'],
    ['password=hunter2', 'must start with the IPv4 address'],
    ['10.0.0.1 password=hunter2', 'the second word must be an agent'],
    ['10.0.0.1 fence_missing', 'the agent fence_missing is not installed'],
    [`10.0.0.1 ${agent} password=my hunter2`, 'parameter 2 must be NAME=VALUE'],
    [`10.0.0.1 ${agent} password='hunter2`, 'a quote is not closed'],
    [`10.0.0.1 ${agent} password=hunter2\x1b`, 'contains a control character'],
    [`10.0.0.1 ${agent} action=reboot`, 'remove the parameter action'],
    [`10.0.0.1 ${agent} ip=1 ip=2`, 'the parameter ip is given twice'],
  ]) {
    const message = await table(`\n${line}\n`).then(() => '', (e: unknown) => (e as Error).message);
    t.ok(message.startsWith(`${path}: line 2: ${why}`) && !message.includes('hunter2'), message);
  }
  await t.rejects(table('# empty\n'), { message: `${path}: lists no host` });
  fs.chmodSync(path, 0o644);
  await t.rejects(readAgentTable(path), { message: /mode 0644/ });
  fs.rmSync(path);
});

t.test('a host is fenced only when every device confirms that it is off', async (t) => {
  const fence = async (...lines: string[]): Promise<string | null> => powerOff(
    await table(lines.map((l) => `10.0.0.1 ${agent} ${l}\n`).join('')), HOST, context);
  const good = 'off_exit=0 status_exit=2';
  t.equal(await fence(`${good} password='hunter2 '`), null);
  const call = 'arguments 0\noff_exit=0\nstatus_exit=2\npassword="hunter2 "\naction=';
  t.equal(fs.readFileSync(`${agent}.calls`, 'utf8'), `${call}off\n${call}status\n`);
  t.match(await fence('off_exit=0 status_exit=0'), /line 1: .* the power is still on$/);
  t.match(await fence('off_exit=0 status_exit=1'), /fence_script status exited with status 1/);
  t.match(await fence('off_exit=2 status_exit=2'), /fence_script off exited with status 2/);
  t.equal(await fence(good, good), null);
  const failure = await fence(good, 'off_exit=1 password=hunter2 pasword=hunter3');
  t.match(failure, /^[^;]*line 2: .* password=\*\*\* pasword=\*\*\* action=off$/);
  t.match(await powerOff(await readAgentTable(path), HOST + 1, context), /no line for 10\.0\.0\.2/);
});

t.test('a guest that counts as off cannot resume from a saved state', async (t) => {
  // As with libvirt, a saved guest has the status off, and only `on` consumes its state.
  const script = `#!/bin/sh
input=$(cat); action=\${input##*action=}; state=$(cat "$0.state")
echo $action >> "$0.calls"
case "$input" in *broken=$action*) exit 1 ;; esac
case $action/$state in
  status/running) ;;
  status/*) exit 2 ;;
  on/*) echo running > "$0.state" ;;
  off/running) echo off > "$0.state" ;;
esac
`;
  const fence = async (name: string, state: string, parameters = '') => {
    const path = join(dir, name);
    fs.writeFileSync(path, script, { mode: 0o755 });
    fs.writeFileSync(`${path}.state`, state);
    fs.writeFileSync(`${path}.calls`, '');
    const failure = await powerOff(await table(`10.0.0.1 ${path} ${parameters}`), HOST, context);
    const read = (suffix: string): string => fs.readFileSync(path + suffix, 'utf8').trim();
    return { failure, state: read('.state'), wasStarted: read('.calls').includes('on') };
  };

  for (const name of ['fence_virsh', 'fence_vmware_rest', 'fence_xvm']) {
    t.strictSame(await fence(name, 'saved'), { failure: null, state: 'off', wasStarted: true });
  }
  t.match(await fence('fence_virsh', 'saved', 'broken=on'),
    { failure: /cannot start the guest .*fence_virsh on exited with status 1/ });
  t.match(await fence('fence_virsh', 'saved', 'broken=status'),
    { failure: /status/, state: 'off' });

  const notStarted = { failure: null, state: 'off', wasStarted: false };
  t.strictSame(await fence('fence_virsh', 'running'), notStarted, 'a hung guest');
  t.strictSame(await fence('fence_ipmilan', 'off'), notStarted, 'a physical host');
});

t.test('a hung agent is killed together with its children', async (t) => {
  const timeouts: (() => void)[] = [];
  const clock = { ...realClock, after(_: number, fn: () => void) {
    timeouts.push(fn);
    return { cancel: () => undefined };
  } };
  const result = powerOff(await table(`10.0.0.1 ${agent} hang=1`), HOST, { ...context, clock });
  const pid = (): number => fs.existsSync(`${agent}.pid`)
    ? Number(fs.readFileSync(`${agent}.pid`, 'utf8')) : 0;
  await until(() => pid() > 0, 'the agent hangs');
  timeouts[0]?.();
  t.match(await result, /off did not finish within 60 s/);
  await until(() => !isRunning(pid()), 'its child has exited');
});

t.test('an agent may leave a background process', async (t) => {
  const devices = await table(`10.0.0.1 ${agent} helper=1 off_exit=0 status_exit=2`);
  t.equal(await powerOff(devices, HOST, context), null);
  for (const pid of fs.readFileSync(`${agent}.helpers`, 'utf8').trim().split('\n')) {
    process.kill(Number(pid));
  }
});
