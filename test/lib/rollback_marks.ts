/** Recognizes the server's writes of rollback marks, by the places and magic of super.md 3.1. */
import { BLOCK_SM_SIZE } from '../../host/core/format.js';
import { viewOf } from '../../host/util/bytes.js';
import type { DeviceIo } from './sim_device.js';

const BLKNOS = { metadata: 14, data: 50 };
const MAGIC = 0x6c6c6f72;

export function isRollbackMark(io: DeviceIo, role: keyof typeof BLKNOS): boolean {
  return io.offset === BLKNOS[role] * BLOCK_SM_SIZE && io.bytes.length === BLOCK_SM_SIZE &&
    viewOf(io.bytes).getUint32(4, true) === MAGIC;
}
