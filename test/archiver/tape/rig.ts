/**
 * A fake tape library with a configuration and a program, for tests of `scoutfs tape` and of the
 * agent.
 *
 *   const rig = await TapeRig.labelled(dir, { cartridges: 3, capacityBytes: 4 << 20 });
 *   policy = `targets: {tape: {command: ${rig.program}, sequential: true}}`;
 *   rig.resetCounters(); ...; rig.counters().loads; rig.remove('A00002'); rig.insert('A00002');
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import { Readable } from 'node:stream';
import { fileURLToPath } from 'node:url';
import { tapeCommandOn } from '../../../host/cli/commands/tape.js';
import { main } from '../../../host/cli/frame.js';
import { realEnv } from '../../../host/env/env.js';
import type { Counters, FakeState } from './fake.js';
import { Medium, changeState, fakeDevices, finishWrite, readState, writeState } from './fake.js';

export { Medium, fakeDevices } from './fake.js';

export interface RigOptions {
  /** Named A00001, A00002, ...; default 3. */
  cartridges?: number;
  capacityBytes?: number;
  /** Default true. Without a changer, use `insertInDrive`. */
  hasChanger?: boolean;
  /** More lines for the configuration file. */
  config?: string;
}

export interface Outcome {
  status: number;
  stdout: Buffer;
  stderr: string;
}

export class TapeRig {
  /** An executable for the `command` of a policy, with any target name. */
  readonly program: string;
  readonly configPath: string;
  readonly indexDir: string;
  readonly libraryDir: string;
  readonly names: string[];

  /** A library of blank cartridges in `dir`, which is created. */
  constructor(dir: string, options: RigOptions = {}) {
    const { cartridges = 3, capacityBytes = 1 << 30, hasChanger = true, config = '' } = options;
    this.program = join(dir, 'scoutfs-tape');
    this.configPath = join(dir, 'tape.yaml');
    this.indexDir = join(dir, 'index');
    this.libraryDir = join(dir, 'library');
    this.names = Array.from({ length: cartridges }, (_, i) => `A${String(i + 1).padStart(5, '0')}`);
    fs.mkdirSync(this.libraryDir, { recursive: true });
    writeState(this.libraryDir, {
      slots: [...this.names], loaded: null, writeProtected: [], badFiles: [], position: 0,
      capacityBytes: Object.fromEntries(this.names.map((name) => [name, capacityBytes])),
      fileSkew: 0, isReset: false, isBroken: false, isWriting: false, openedBy: null, crash: null,
      loads: 0, backwardMotions: 0, operations: 0,
    });
    fs.writeFileSync(this.configPath, `drive: ${this.libraryDir}/nst0\nindex: ${this.indexDir}\n${
      hasChanger ? `changer: ${this.libraryDir}/sg1\n` : ''}${config}\n`);
    fs.writeFileSync(this.program, '#!/bin/sh\nunset NODE_EXTRA_CA_CERTS\n' +
      `SCOUTFS_TAPE_CONFIG='${this.configPath}' exec '${process.execPath}' '${
        fileURLToPath(new URL('fake_main.js', import.meta.url))}' "$@"\n`, { mode: 0o755 });
  }

  /** A library whose cartridges are all labelled. */
  static async labelled(dir: string, options: RigOptions = {}): Promise<TapeRig> {
    const rig = new TapeRig(dir, options);
    for (const name of rig.names) {
      if (options.hasChanger === false) rig.insertInDrive(name);
      const { status, stderr } = await rig.run(['label', name]);
      if (status !== 0) throw new Error(stderr);
    }
    return rig;
  }

  /** Runs `scoutfs tape` in this process. Like a new process, it shares only files with others. */
  async run(args: readonly string[], input: Uint8Array = Buffer.alloc(0)): Promise<Outcome> {
    const chunks: Buffer[] = [];
    let stderr = '';
    const out = (chunk: Uint8Array | string): void => { chunks.push(Buffer.from(chunk)); };
    const command = tapeCommandOn({ devices: fakeDevices, input: () => Readable.from([input]),
      output: (chunk) => Promise.resolve(chunk).then(out), watchCaller: () => () => false });
    const status = await main(['tape', '--config', this.configPath, ...args], [command], realEnv,
      { out, err: (text) => { stderr += text; } });
    return { status, stdout: Buffer.concat(chunks), stderr };
  }

  /** Sets switches and faults. No command may be using the drive. */
  change(change: (state: FakeState) => unknown): void {
    changeState(this.libraryDir, change);
  }

  counters(): Counters {
    const { loads, backwardMotions, operations } = readState(this.libraryDir);
    return { loads, backwardMotions, operations };
  }

  resetCounters(): void {
    this.change((s) => Object.assign(s, { loads: 0, backwardMotions: 0, operations: 0 }));
  }

  /** Returns the drive's cartridge to a slot. */
  unload(): void {
    this.change((s) => {
      finishWrite(this.libraryDir, s);
      if (s.loaded !== null) s.slots[s.slots.indexOf(null)] = s.loaded.name;
      s.loaded = null;
    });
  }

  /** Takes a cartridge out of the library. */
  remove(name: string): void {
    if (readState(this.libraryDir).loaded?.name === name) this.unload();
    this.change((s) => { s.slots = s.slots.map((barcode) => barcode === name ? null : barcode); });
  }

  /** Puts a cartridge into a new slot. An unknown name is a blank cartridge. */
  insert(name: string): void {
    this.change((s) => s.slots.push(name));
  }

  /** Changes the cartridge by hand. */
  insertInDrive(name: string): void {
    this.unload();
    this.remove(name);
    this.change((s) =>
      Object.assign(s, { loaded: { name, sourceSlot: null, isEjected: false }, position: 0 }));
  }

  deleteIndex(): void {
    fs.rmSync(this.indexDir, { recursive: true });
  }

  medium(name: string): Medium {
    return new Medium(this.libraryDir, name);
  }
}
