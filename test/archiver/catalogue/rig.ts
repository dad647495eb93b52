/**
 * A real mount with an archive, for the tests of `rebuild`, `restore` and `adopt`.
 */
import type { ChildProcess } from 'node:child_process';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { closeSync, openSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type { Result } from '../../lib/mounted.js';
import { Rig } from '../../lib/mounted.js';
import { programPath } from '../../lib/shared.js';

export interface Outcome extends Result {
  json: Record<string, unknown>;
}

export class ArchiveRig extends Rig {
  readonly policy = join(this.dir, 'policy.yaml');
  private readonly agentLog = join(this.dir, 'agent.log');

  /** Every file is copied to all targets, except `*.tmp`. */
  writePolicy(targets: Record<string, string>): void {
    const names = Object.keys(targets).join(', ');
    writeFileSync(this.policy, ['targets:',
      ...Object.entries(targets).map(([name, spec]) => `  ${name}: ${spec}`),
      'rules:', '  - {match: "**/*.tmp", copies: []}', `  - {copies: [${names}]}`, 'after: 0s', '',
    ].join('\n'));
  }

  folder(name: string): string {
    return `{folder: ${JSON.stringify(join(this.dir, name))}}`;
  }

  /** Replaces both devices with a new, mounted volume. */
  async wipe(): Promise<void> {
    if (this.daemonPid !== 0) this.umount();
    await this.mkfs();
    this.mount();
  }

  /** `scoutfs archive ... --json` on the mount. */
  archive(...args: string[]): Outcome {
    const result = this.scoutfs('archive', ...args, '-p', this.mnt, '--json');
    return { ...result, json: JSON.parse(result.out || '{}') as Outcome['json'] };
  }

  /** As `archive`, but a failure is an error. */
  mustArchive(...args: string[]): Outcome['json'] {
    const { status, err, out, json } = this.archive(...args);
    if (status !== 0) throw new Error(`archive ${args.join(' ')}: ${status}: ${err}${out}`);
    return json;
  }

  /** Its standard error goes to `agentLog`. */
  start(...args: string[]): ChildProcess {
    const log = openSync(this.agentLog, 'w');
    const child = spawn(process.execPath,
      [programPath('scoutfs'), 'archive', ...args, '-p', this.mnt],
      { env: this.env, stdio: ['ignore', 'ignore', log] });
    closeSync(log);
    return child;
  }

  /** @throws with the agent's log if it exits first, because readers would wait indefinitely */
  async withAgent<T>(work: () => Promise<T>): Promise<T> {
    const agent = this.start('run');
    const exited = once(agent, 'exit');
    try {
      return await Promise.race([work(), exited.then((how) => {
        throw new Error(`the agent has exited (${how.join()}): ${
          readFileSync(this.agentLog, 'utf8')}`);
      })]);
    } finally {
      agent.kill('SIGKILL');
      await exited;
    }
  }
}
