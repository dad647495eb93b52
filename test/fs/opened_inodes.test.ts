/**
 * The list of recently opened inodes is ordered and bounded.
 */
import t from 'tap';
import { OpenedInodes } from '../../host/fs/opened_inodes.js';

const list = new OpenedInodes(10);
for (const ino of [7, 8, 7]) list.opened(ino);
t.equal(list.text(), '2 8\n3 7\n', 'each inode once, at its last open');
for (let ino = 100; ino < 109; ino++) list.opened(ino);
t.strictSame(list.text().trim().split('\n').map((line) => Number(line.split(' ')[1])),
  [100, 101, 102, 103, 104, 105, 106, 107, 108], 'the oldest are dropped when it is full');

const reads = new OpenedInodes();
reads.opened(7);
reads.closed(7);
reads.opened(8);
t.equal(reads.text(), '1 7\n2 8\n');
reads.closed(8);
t.equal(reads.text(), '1 7\n3 8\n', 'a close is a further use once the open was listed');
