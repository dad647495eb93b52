/**
 * Every errno keeps its name and text, also when it arrives as an error from Node.
 */
import { constants } from 'node:os';
import koffi from 'koffi';
import t from 'tap';
import { ERRNO, asScoutfsError, errnoError, errnoName } from '../../host/observe/errors.js';
import { strerror } from '../../host/observe/strerror.js';

t.test('the table agrees with Node and the C library', async (t) => {
  const aliases = ['ENOTSUP', 'EWOULDBLOCK'];
  const known = Object.entries(constants.errno).filter(([name]) => !aliases.includes(name));
  t.strictSame(known.map(([, nr]) => [errnoName(nr), nr]), known);
  const libcText = koffi.load(null).func('const char *strerror(int errnum)');
  const numbers = Array.from({ length: 200 }, (_, i) => i + 1)
    .filter((nr) => !String(libcText(nr)).startsWith('Unknown error'));
  t.strictSame(Object.values(ERRNO), numbers);
  t.strictSame(numbers.map((nr) => strerror(errnoName(nr))),
    numbers.map((nr) => String(libcText(nr))));
});

t.test('errors from Node', async (t) => {
  const converted = (fields: object): string[] => {
    const { code, errno } = asScoutfsError(Object.assign(new Error('text'), fields));
    return [code, errno];
  };
  const syscall = 'open';
  t.strictSame(converted({ code: 'ETXTBSY', errno: -26, syscall }), ['ETXTBSY', 'ETXTBSY']);
  t.strictSame(converted({ code: 'ENOTSUP', errno: -95, syscall }), ['EOPNOTSUPP', 'EOPNOTSUPP']);
  t.strictSame(converted({ code: 'UNKNOWN', errno: -116, syscall }), ['ESTALE', 'ESTALE']);
  t.strictSame(converted({ code: 'Z_DATA_ERROR', errno: -3 }), ['Z_DATA_ERROR', 'EIO'],
    'zlib has its own numbers');
  t.strictSame(converted({}), ['EIO', 'EIO']);
});

void t.test('a failing disposal does not hide the first error', async (t) => {
  const first = errnoError('ENOSPC');
  const work = async (): Promise<void> => {
    await using file = { [Symbol.asyncDispose]: () => Promise.reject(errnoError('EBADF')) };
    t.ok(file);
    throw first;
  };
  t.equal(await work().catch(asScoutfsError), first);
});
