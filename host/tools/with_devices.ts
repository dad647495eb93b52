/**
 * Opens devices for a command and always closes them.
 */
import type { Device, OpenDeviceOptions } from '../env/device.js';
import { deviceId } from '../env/device/writers.js';
import type { Env } from '../env/env.js';
import { errnoError } from '../observe/errors.js';

/** A device path and its open options. */
export interface DeviceToOpen {
  path: string;
  opts: OpenDeviceOptions;
}

/** Exclusive and writable: no other process on this host may use the device. */
export function forChange(path: string): DeviceToOpen {
  return { path, opts: { exclusive: true } };
}

/** Read-only and exclusive. */
export function forReadingAlone(path: string): DeviceToOpen {
  return { path, opts: { readOnly: true, exclusive: true } };
}

export function forReading(path: string): DeviceToOpen {
  return { path, opts: { readOnly: true } };
}

/** Opens all devices in order, runs `fn` with them, closes them. @throws open errors */
export async function withDevices<T>(env: Env, wanted: readonly DeviceToOpen[],
  fn: (devices: Device[]) => Promise<T>): Promise<T> {
  const open: Device[] = [];
  try {
    for (const { path, opts } of wanted) open.push(await env.openDevice(path, opts));
    return await fn(open);
  } finally {
    for (const dev of open) await dev.close();
  }
}

/** Runs `fn` with a metadata and a data device. @throws EINVAL when they are the same */
export async function withPair<T>(env: Env, meta: DeviceToOpen, data: DeviceToOpen,
  fn: (meta: Device, data: Device) => Promise<T>): Promise<T> {
  const id = deviceId(meta.path);
  if (id !== null && id === deviceId(data.path)) {
    throw errnoError('EINVAL', `${data.path}: metadata and data device are the same`);
  }
  return withDevices(env, [meta, data], ([m, d]) => fn(m as Device, d as Device));
}

/** Runs `fn` with one device. */
export function withDevice<T>(env: Env, wanted: DeviceToOpen,
  fn: (dev: Device) => Promise<T>): Promise<T> {
  return withDevices(env, [wanted], ([dev]) => fn(dev as Device));
}
