/**
 * A private Samba server on the loopback interface that calls fsync after every write. Its client
 * is smbclient, so the kernel needs no SMB support.
 */
import { execFileSync, spawn } from 'node:child_process';
import { randomUUID } from 'node:crypto';
import { once } from 'node:events';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { freePort, sh } from '../macro/subjects.js';

const STATE_OPTIONS = ['private dir', 'lock directory', 'state directory', 'cache directory',
  'pid directory', 'ncalrpc dir'];
const CONNECT_TRIES = 100;
const CONNECT_PAUSE_MS = 100;

export interface Samba {
  /** Runs smbclient in a directory of the share. */
  client(dir: string, ...args: string[]): void;
  stop(): Promise<void>;
}

/** Exports `root`, and keeps all state in a new directory there. */
export async function startSamba(root: string): Promise<Samba> {
  const state = fs.mkdtempSync(join(root, 'samba-'));
  const [config, credentials] = [join(state, 'smb.conf'), join(state, 'credentials')];
  const [port, password] = [await freePort(), randomUUID()];
  fs.writeFileSync(config, [
    '[global]', ...STATE_OPTIONS.map((name) => `${name} = ${state}`), `log file = ${state}/log`,
    'interfaces = 127.0.0.1', 'bind interfaces only = yes', `smb ports = ${port}`,
    'load printers = no',
    '[bench]', `path = ${root}`, 'read only = no', 'oplocks = no', 'level2 oplocks = no',
    'strict sync = yes', 'sync always = yes', '',
  ].join('\n'));
  fs.writeFileSync(credentials, `username = root\npassword = ${password}\n`);
  execFileSync('smbpasswd', ['-c', config, '-s', '-a', 'root'],
    { input: `${password}\n${password}\n` });
  // smbd starts a process group of its own, and stops its children with it.
  const smbd = spawn('setpriv', ['--pdeathsig', 'TERM', 'smbd', '-F', '-s', config],
    { stdio: 'ignore' });
  const exited = once(smbd, 'exit');
  const samba: Samba = {
    client(dir, ...args) {
      sh('smbclient', '//127.0.0.1/bench', '-s', config, '-p', `${port}`, '-A', credentials,
        '-D', dir, ...args);
    },
    async stop() {
      smbd.kill('SIGTERM');
      await exited;
    },
  };
  for (let tries = 1; ; tries++) {
    await sleep(CONNECT_PAUSE_MS);
    try {
      samba.client('/', '-c', 'pwd');
      return samba;
    } catch (e) {
      if (tries < CONNECT_TRIES) continue;
      await samba.stop();
      throw e;
    }
  }
}
