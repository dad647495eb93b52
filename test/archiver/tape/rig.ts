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
import { fakeDevices } from './fake.js';
import type { PowerCut } from './fake/buffer.js';
import { cutPower, drain } from './fake/buffer.js';
import { insertCartridge } from './fake/changer.js';
import { Medium } from './fake/medium.js';
import type { ProcessOptions } from './fake/process.js';
import { FakeProcess } from './fake/process.js';
import type { Counters, DriveState, FakeState, TraceEntry } from './fake/state.js';
import { ZERO_COUNTERS, driveOf, drivesOf, newDrive, newState } from './fake/state.js';
import { changeState, clearTrace, createLibrary, readState, readTrace } from './fake/storage.js';

export { Medium, fakeDevices } from './fake.js';

export interface RigOptions {
  /** Named A00001, A00002, ...; default 3. */
  cartridges?: number;
  capacityBytes?: number;
  /** Default 1. */
  drives?: number;
  /** Empty mail slots, after the storage slots; default 0. */
  mailSlots?: number;
  /** One byte takes the time of this many; default 1. */
  scale?: number;
  /** Keeps the state in memory. That is much faster, but `program` cannot use the library. */
  inProcess?: boolean;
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
  /** The other hosts whose agents use the pool, as `run` sees them. */
  otherHosts: string[] = [];
  private readonly processes: FakeProcess[] = [];

  /** A library of blank cartridges in `dir`, which is created. */
  constructor(dir: string, options: RigOptions = {}) {
    const { cartridges = 3, capacityBytes = 1 << 30, hasChanger = true, config = '' } = options;
    const { drives = 1, mailSlots = 0, scale = 1, inProcess = false } = options;
    this.program = join(dir, 'scoutfs-tape');
    this.configPath = join(dir, 'tape.yaml');
    this.indexDir = join(dir, 'index');
    this.libraryDir = join(dir, 'library');
    this.names = Array.from({ length: cartridges }, (_, i) => `A${String(i + 1).padStart(5, '0')}`);
    const mail = Array.from({ length: mailSlots }, (_, i) => cartridges + i + 1);
    createLibrary(this.libraryDir, {
      ...newState(), scale, slots: [...this.names, ...mail.map(() => null)], mailSlots: mail,
      otherDrives: Array.from({ length: drives - 1 }, newDrive),
      capacityBytes: Object.fromEntries(this.names.map((name) => [name, capacityBytes])),
    }, inProcess);
    const list = Array.from({ length: drives }, (_, i) => `{drive: ${this.drivePath(i)}, drive_index: ${i}}`);
    const driveLine = drives === 1 ? `drive: ${this.drivePath(0)}` : `drives: [${list.join(', ')}]`;
    fs.writeFileSync(this.configPath, `${driveLine}\nindex: ${this.indexDir}\n${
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
  async run(args: readonly string[], input: Uint8Array = Buffer.alloc(0), as?: FakeProcess):
  Promise<Outcome> {
    const chunks: Buffer[] = [];
    let stderr = '';
    const out = (chunk: Uint8Array | string): void => { chunks.push(Buffer.from(chunk)); };
    const env = { ...realEnv, clock: as?.clock ?? realEnv.clock };
    const command = tapeCommandOn({ devices: as?.devices ?? fakeDevices, input: () => Readable.from([input]),
      output: (chunk) => Promise.resolve(chunk).then(out), watchCaller: () => () => false,
      otherHostsOf: () => Promise.resolve(this.otherHosts) });
    const status = await main(['tape', '--config', this.configPath, ...args], [command], env,
      { out, err: (text) => { stderr += text; } });
    return { status, stdout: Buffer.concat(chunks), stderr };
  }

  drivePath(index: number): string {
    return join(this.libraryDir, `nst${index}`);
  }

  /** The devices for a program in this process, with its own host, clock and lifetime. */
  newProcess(options: ProcessOptions = {}): FakeProcess {
    const created = new FakeProcess(options);
    this.processes.push(created);
    return created;
  }

  /** Cuts the power of the drives only. Programs see a reset. */
  cutDrivePower(cut: PowerCut = {}): void {
    this.change((s) => { cutPower(this.libraryDir, s, cut); });
  }

  /** Cuts the power of the drives, and kills every process from `newProcess`. */
  cutPower(cut: PowerCut = {}): void {
    this.cutDrivePower(cut);
    for (const victim of this.processes.splice(0)) victim.kill();
  }

  /** Sets switches and faults of the library and its first drive. */
  change(change: (state: FakeState) => unknown): void {
    changeState(this.libraryDir, change);
  }

  changeDrive(index: number, values: Partial<DriveState>): void {
    this.change((s) => Object.assign(driveOf(s, index), values));
  }

  counters(): Counters {
    return readState(this.libraryDir).counters;
  }

  trace(): TraceEntry[] {
    return readTrace(this.libraryDir);
  }

  /** Also clears the trace. */
  resetCounters(): void {
    this.change((s) => { s.counters = { ...ZERO_COUNTERS }; });
    clearTrace(this.libraryDir);
  }

  /** Returns the cartridges in the drives, or only the named one, to slots. */
  unload(name?: string): void {
    this.change((s) => {
      for (const d of drivesOf(s)) {
        if (d.loaded === null || (name !== undefined && name !== d.loaded.name)) continue;
        drain(this.libraryDir, d);
        s.slots[s.slots.indexOf(null)] = d.loaded.name;
        d.loaded = null;
      }
    });
  }

  /** Takes a cartridge out of the library. */
  remove(name: string): void {
    this.unload(name);
    this.change((s) => { s.slots = s.slots.map((barcode) => barcode === name ? null : barcode); });
  }

  /** Puts a cartridge into a new slot. An unknown name is a blank cartridge. */
  insert(name: string): void {
    this.change((s) => s.slots.push(name));
  }

  insertInMailSlot(name: string): void {
    this.change((s) => {
      const slot = s.mailSlots.find((n) => s.slots[n - 1] === null);
      if (slot === undefined) throw new Error('no mail slot is empty');
      s.slots[slot - 1] = name;
    });
  }

  /** Changes the cartridge by hand. */
  insertInDrive(name: string): void {
    this.unload();
    this.remove(name);
    this.change((s) => { insertCartridge(s, s, { name, sourceSlot: null }, Date.now()); });
  }

  deleteIndex(): void {
    fs.rmSync(this.indexDir, { recursive: true });
  }

  medium(name: string): Medium {
    return new Medium(this.libraryDir, name);
  }
}
