/**
 * The base of devices that add something to another one. It forwards everything except writes and
 * flushes, so that none of those can bypass a wrapper by omission.
 */
import type { Device } from '../device.js';

export abstract class DeviceWrapper {
  constructor(protected readonly device: Device) {}

  get path(): string { return this.device.path; }
  get sizeBytes(): number { return this.device.sizeBytes; }
  get isBlockDevice(): boolean { return this.device.isBlockDevice; }
  get majMin(): readonly [number, number] { return this.device.majMin; }

  read(offset: number, buf: Uint8Array): Promise<void> { return this.device.read(offset, buf); }
  readSync(offset: number, buf: Uint8Array): void { this.device.readSync(offset, buf); }
  handOverWrites(): number | null { return this.device.handOverWrites?.() ?? null; }
  adoptWrites(mark: number): void { this.device.adoptWrites?.(mark); }
  refreshSize(): void { this.device.refreshSize?.(); }
  close(): Promise<void> { return this.device.close(); }
}
