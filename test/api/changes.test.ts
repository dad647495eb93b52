/** The text form of cursors, which archives store for years. */
import t from 'tap';
import { cursorText, parseCursor } from '../../host/api/changes.js';

t.test('cursors are read back', async (t) => {
  const max = (1n << 64n) - 1n;
  for (const at of [{ seq: 0n, ino: 0n }, { seq: 53n, ino: 11371n }, { seq: max, ino: max }]) {
    const text = cursorText('meta', 0xabcn, at);
    t.strictSame(parseCursor(text), { index: 'meta', fsid: 0xabcn, at }, text);
  }
  t.strictSame(parseCursor('data:5b90d00884b7ab6e:53:11371'),
    { index: 'data', fsid: 0x5b90d00884b7ab6en, at: { seq: 53n, ino: 11371n } },
    'as the first release wrote it');
});

t.test('what is no cursor', async (t) => {
  const good = 'data:5b90d00884b7ab6e:53:11371';
  const bad = ['', 'now ', good.slice(1), good.slice(0, -6), `${good}\n`, good.replace('53', '-1'),
    good.replace('53', String(1n << 64n)), good.replace('5b', 'B')];
  for (const text of bad) t.throws(() => parseCursor(text), { code: 'EINVAL' }, text);
});
