/**
 * The refusal of a device that does not seem to hold the volume. Its id lets `recover` tell a
 * replaced device from a damaged one. Neither the id nor the path is a key of `--json`.
 *
 * Invariant: a device that is outdated, or holds another volume, is refused with a plain error.
 */
import type { Device } from '../../env/device.js';
import { ScoutfsError } from '../../observe/errors.js';

export type WrongDeviceId =
  /** It has no super block, and the signature of another file system or a partition table. */
  | 'foreign'
  | 'too_small'
  /** It has no super block, and no metadata block of the volume. */
  | 'no_metadata'
  /** It has no super block, and only zeros where the files were. */
  | 'blank'
  /** Samples of its file data look erased or foreign, or do not identify the volume. */
  | 'doubtful_data';

export class WrongDeviceError extends ScoutfsError {
  readonly path: string;

  constructor({ path }: Device, readonly id: WrongDeviceId, text: string) {
    super('WRONG_DEVICE', 'EINVAL', { message: `${path}: ${text}` });
    this.path = path;
  }
}
