/**
 * Checked access to the arguments of a request, shared by the request handlers.
 */
import type { BytePos } from '../core/bytepos.js';
import { isPos } from '../core/bytepos.js';
import type { Name } from '../fs/vfs.js';
import type { Op } from '../mount/op.js';
import { errnoError } from '../observe/errors.js';
import type { Request } from './request.js';

export const NAME_MAX_BYTES = 255;

/** A handler's result: a promise if the request completes in a later tick. */
export type Done = Promise<void> | undefined;

/** The operation the channel began for this request. */
export function op(r: Request): Op {
  if (r.op === null) throw errnoError('EIO', 'request without an operation');
  return r.op;
}

export function limit(name: Name, maxBytes: number): void {
  if (name.len > maxBytes) throw errnoError('ENAMETOOLONG');
}

/** Parses the request's single name. `vfs` limits xattr names. @throws EINVAL, ENAMETOOLONG */
export function nameAt(r: Request, o: number, maxBytes = NAME_MAX_BYTES): Name {
  if (r.takeName(o) < 0) throw errnoError('EINVAL');
  limit(r.name, maxBytes);
  return r.name;
}

/** Validates an offset or length. @throws EFBIG above 2^63 - 1 */
export function checked(p: BytePos): BytePos {
  if (!isPos(p)) throw errnoError('EFBIG');
  return p;
}
