/**
 * Selecting a part by time after clock jumps.
 */
import t from 'tap';
import { partsUpTo } from '../../../host/archiver/catalogue/part_times.js';
import { seeded } from '../../lib/core.js';

const NOW = 1000;
const partsOf = (stamps: number[]): { id: string; number: number; timeMs: number }[] =>
  stamps.map((timeMs, i) => ({ id: String(i + 1), number: i + 1, timeMs }));

/** The number of the selected part, with `?` if there is a warning. */
function select(stamps: number[], atMs: number): string {
  const { parts, warning } = partsUpTo(partsOf(stamps), atMs, NOW);
  return `${parts.at(-1)?.number ?? 'none'}${warning === null ? '' : '?'}`;
}

t.test('examples', async (t) => {
  const at = (stamps: number[], ...times: number[]): string =>
    times.map((atMs) => select(stamps, atMs)).join(' ');
  t.equal(at([10, 20, 20, 30], 9, 10, 25, 5000), 'none 1 3 4');
  t.equal(at([10, 9000, 9001, 9002, 40, 50], 15, 45, 55), '1? 5 6', 'in the future');
  t.equal(at([510, 520, 5, 540, 550], 100, 515, 530, 545), 'none 1? 2? 4', 'in the past');
  t.equal(at([10, 20, 500, 40], 15, 30, 45, 600), '1 2? 4? 4?', 'a tie goes to the newest');
  t.equal(at([510, 5, 6, 7, 550], 505, 520), '4? 4?', 'the wrong clock has the majority');
  t.strictSame(partsUpTo(partsOf([510, 520, 5, 6, 7]), 515, NOW, 500).parts, partsOf([510]),
    'unless it is before the volume was made');
});

t.test('one wrong stamp never selects a wrong part silently', async (t) => {
  const below = seeded(1);
  const silent: string[] = [];
  for (let run = 0; run < 2000; run++) {
    const real = Array.from({ length: 3 + below(5) }, (_, i) => 300 + 50 * i);
    const wrong = below(2) === 0 ? below(300) : NOW + 1 + below(900);
    const stamps = real.with(1 + below(real.length - 1), wrong);
    const atMs = 300 + below(400);
    const right = real.findLastIndex((ms) => ms <= atMs) + 1;
    const selected = select(stamps, atMs);
    if (selected.endsWith('?') || selected === String(right)) continue;
    silent.push(`${stamps.join()} at ${atMs}`);
  }
  t.strictSame(silent.slice(0, 5), []);
});
