/**
 * The inputs of `scoutfs setup` for clusters: the list of members, the join file and control files.
 */
import t from 'tap';
import { blockingCause } from '../../host/admin/setup/cluster_blocked.js';
import { decodeJoinFile, encodeJoinFile } from '../../host/admin/setup/join_file.js';
import { addrsText, givenMembers, slotsFor } from '../../host/admin/setup/members.js';

const parse = (...lists: string[]): number[] => givenMembers({ values: () => lists }) ?? [];

t.test('--members', async (t) => {
  for (const lists of [['10.0.0.1,10.0.0.2,10.0.0.3'], ['10.0.0.1, 10.0.0.2', '10.0.0.3 ']]) {
    t.equal(addrsText(parse(...lists)), '10.0.0.1, 10.0.0.2, 10.0.0.3');
  }

  for (const [list, error] of [
    ['node1,node2,node3', /'node1'.*static IPv4 addresses/],
    ['10.0.0.1,,10.0.0.3', /static IPv4 addresses/],
    ['10.0.0.1,10.0.0.2', /split brain/],
    ['10.0.0.1,10.0.0.2,10.0.0.1', /10.0.0.1 twice/],
    ['127.0.0.1,10.0.0.2,10.0.0.3', /loopback/],
    ['0.0.0.0', /not the address of a host/],
    [Array.from({ length: 16 }, (_, i) => `10.0.0.${i + 1}`).join(), /at most 15/],
  ] as const) {
    t.throws(() => parse(list), error, list);
  }
});

t.test('a host that stays a member keeps its slot number', async (t) => {
  const [a = 0, b = 0, c = 0] = parse('203.0.113.1,203.0.113.2,203.0.113.3');
  const [own = 0] = parse('127.0.0.1');
  const slot = (nr: number, addr: number) => ({ nr, addr, port: 7000 });

  t.strictSame(slotsFor([c, b, own], [slot(0, b), slot(2, a)], 2),
    [slot(0, b), slot(1, c), slot(2, own)]);
});

t.test('the join file', async (t) => {
  const file = { fsid: 'ab', dir: '/mnt/café', meta: '/dev/m', data: '/dev/d', options: ['syncfs'],
    clusterKey: 'key', fenceTable: '# table\n', hosts: [1, 2], kit: 'kit' };
  const text = encodeJoinFile(file);

  t.strictSame(decodeJoinFile(text, 'f'), file);
  t.strictSame(decodeJoinFile(`# cat f\n${text.replaceAll('\n', ' \n\n  ')}$ `, 'f'), file,
    'pasted');

  for (const damaged of [text.slice(0, -2), text.slice(0, -100), text.replace('eyJ', 'eyK')]) {
    t.throws(() => decodeJoinFile(damaged, 'f'), /f is incomplete or has been changed: copy/);
  }
  t.throws(() => decodeJoinFile('', 'f'), /f is not a join file/);
  t.throws(() => decodeJoinFile('[policy]\n', 'f'), /is a recovery kit/);
  t.throws(() => decodeJoinFile(text.replace('file 1', 'file 2'), 'f'), /upgrade scoutfs/);
});

t.test('a blocked cluster is detected in the control files', async (t) => {
  const waiting = (line: string) => blockingCause(new Map([['debug/pending', line]]));
  const member = (fields: string) =>
    blockingCause(new Map([['debug/members', `slot 1 state begun rid 0a term 1 ${fields}`]]));

  t.match(waiting('server secs_since 1.0 no server'), 'no leader');
  t.match(waiting('fence secs_since 1.0 rid 0a'), 'not fenced');
  t.equal(waiting('lock secs_since 1.0 key'), null);
  t.match(member('standing joined link down'), 'not fenced');
  t.equal(member('standing gone link down'), null, 'a fenced member blocks nothing');
});
