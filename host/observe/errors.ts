/**
 * The one error type.
 *
 * Every failure that a user, a caller of the file system or a peer can see is a ScoutfsError: a
 * stable `code` (what happened, for programs and tests), an errno name (what a system call
 * returns), a message for people, and data. It is turned into a FUSE reply, a wire error or a line
 * on standard error once, at that boundary.
 */

/** Every Linux errno. The numbers are the same on x86-64 and arm64. */
export const ERRNO = {
  EPERM: 1, ENOENT: 2, ESRCH: 3, EINTR: 4, EIO: 5, ENXIO: 6, E2BIG: 7, ENOEXEC: 8, EBADF: 9,
  ECHILD: 10, EAGAIN: 11, ENOMEM: 12, EACCES: 13, EFAULT: 14, ENOTBLK: 15, EBUSY: 16, EEXIST: 17,
  EXDEV: 18, ENODEV: 19, ENOTDIR: 20, EISDIR: 21, EINVAL: 22, ENFILE: 23, EMFILE: 24, ENOTTY: 25,
  ETXTBSY: 26, EFBIG: 27, ENOSPC: 28, ESPIPE: 29, EROFS: 30, EMLINK: 31, EPIPE: 32, EDOM: 33,
  ERANGE: 34, EDEADLK: 35, ENAMETOOLONG: 36, ENOLCK: 37, ENOSYS: 38, ENOTEMPTY: 39, ELOOP: 40,
  ENOMSG: 42, EIDRM: 43, ECHRNG: 44, EL2NSYNC: 45, EL3HLT: 46, EL3RST: 47, ELNRNG: 48, EUNATCH: 49,
  ENOCSI: 50, EL2HLT: 51, EBADE: 52, EBADR: 53, EXFULL: 54, ENOANO: 55, EBADRQC: 56, EBADSLT: 57,
  EBFONT: 59, ENOSTR: 60, ENODATA: 61, ETIME: 62, ENOSR: 63, ENONET: 64, ENOPKG: 65, EREMOTE: 66,
  ENOLINK: 67, EADV: 68, ESRMNT: 69, ECOMM: 70, EPROTO: 71, EMULTIHOP: 72, EDOTDOT: 73, EBADMSG: 74,
  EOVERFLOW: 75, ENOTUNIQ: 76, EBADFD: 77, EREMCHG: 78, ELIBACC: 79, ELIBBAD: 80, ELIBSCN: 81,
  ELIBMAX: 82, ELIBEXEC: 83, EILSEQ: 84, ERESTART: 85, ESTRPIPE: 86, EUSERS: 87, ENOTSOCK: 88,
  EDESTADDRREQ: 89, EMSGSIZE: 90, EPROTOTYPE: 91, ENOPROTOOPT: 92, EPROTONOSUPPORT: 93,
  ESOCKTNOSUPPORT: 94, EOPNOTSUPP: 95, EPFNOSUPPORT: 96, EAFNOSUPPORT: 97, EADDRINUSE: 98,
  EADDRNOTAVAIL: 99, ENETDOWN: 100, ENETUNREACH: 101, ENETRESET: 102, ECONNABORTED: 103,
  ECONNRESET: 104, ENOBUFS: 105, EISCONN: 106, ENOTCONN: 107, ESHUTDOWN: 108, ETOOMANYREFS: 109,
  ETIMEDOUT: 110, ECONNREFUSED: 111, EHOSTDOWN: 112, EHOSTUNREACH: 113, EALREADY: 114,
  EINPROGRESS: 115, ESTALE: 116, EUCLEAN: 117, ENOTNAM: 118, ENAVAIL: 119, EISNAM: 120,
  EREMOTEIO: 121, EDQUOT: 122, ENOMEDIUM: 123, EMEDIUMTYPE: 124, ECANCELED: 125, ENOKEY: 126,
  EKEYEXPIRED: 127, EKEYREVOKED: 128, EKEYREJECTED: 129, EOWNERDEAD: 130, ENOTRECOVERABLE: 131,
  ERFKILL: 132, EHWPOISON: 133,
} as const;

export type ErrnoName = keyof typeof ERRNO;

const NAME_OF = new Map<number, ErrnoName>(
  Object.entries(ERRNO).map(([name, nr]) => [nr, name as ErrnoName]),
);

/** The name of a positive or negative errno; EIO for unknown numbers. */
export function errnoName(nr: number): ErrnoName {
  return NAME_OF.get(Math.abs(nr)) ?? 'EIO';
}

export interface ScoutfsErrorInit {
  message?: string;
  cause?: unknown;
  data?: Record<string, unknown>;
}

export class ScoutfsError extends Error {
  /** Stable identifier of what happened; for plain system errors the errno name. */
  readonly code: string;
  readonly errno: ErrnoName;
  readonly data: Record<string, unknown>;

  constructor(code: string, errno: ErrnoName, init: ScoutfsErrorInit = {}) {
    super(init.message ?? code, init.cause === undefined ? {} : { cause: init.cause });
    this.name = 'ScoutfsError';
    this.code = code;
    this.errno = errno;
    this.data = init.data ?? {};
  }

  /** The positive Linux errno number. */
  get errnoNr(): number {
    return ERRNO[this.errno];
  }
}

/** Ordinary results of system calls. A stack trace would cost more than the call. */
const EXPECTED: ReadonlySet<ErrnoName> = new Set([
  'ENODATA', 'ENOENT', 'EEXIST', 'ENOTEMPTY', 'ERANGE', 'ENXIO', 'EAGAIN', 'ENOTTY', 'EOPNOTSUPP',
]);

/** A plain errno as an error, e.g. for a file operation that fails. */
export function errnoError(errno: ErrnoName, message?: string): ScoutfsError {
  if (message !== undefined) return new ScoutfsError(errno, errno, { message });
  if (!EXPECTED.has(errno)) return new ScoutfsError(errno, errno);

  const { stackTraceLimit } = Error;
  Error.stackTraceLimit = 0;
  const error = new ScoutfsError(errno, errno);
  Error.stackTraceLimit = stackTraceLimit;
  return error;
}

/** An error that root may pass on to any user: it names no secret and no hidden file. */
export function publicError(errno: ErrnoName, message: string, code: string = errno): ScoutfsError {
  return new ScoutfsError(code, errno, { message, data: { isPublic: true } });
}

/** Converts any thrown value. Node's system errors keep their errno; anything else is EIO. */
export function asScoutfsError(e: unknown): ScoutfsError {
  if (e instanceof ScoutfsError) return e;
  // A disposal has failed after an error, which is the cause.
  if (e instanceof SuppressedError) return asScoutfsError(e.suppressed);

  const { code, errno: nr, syscall } = (e ?? {}) as Partial<NodeJS.ErrnoException>;
  // libuv renames some errnos (ENOTSUP) and has no name for others, but keeps the number.
  const byNumber = syscall === undefined || nr === undefined ? undefined : NAME_OF.get(-nr);
  const errno = code !== undefined && code in ERRNO ? (code as ErrnoName) : byNumber;
  const message = e instanceof Error ? e.message : String(e);
  return new ScoutfsError(errno ?? code ?? 'EIO', errno ?? 'EIO', { message, cause: e });
}

/** Asserts an internal invariant. Stays enabled in production. */
export function assert(cond: boolean, what: string): asserts cond {
  if (!cond) throw new ScoutfsError('ASSERT', 'EIO', { message: `assertion failed: ${what}` });
}
