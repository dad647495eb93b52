/**
 * Human-readable number formatting.
 */

function scaled(n: number, base: number, units: readonly string[]): string {
  let i = 0;
  while (n >= base && i < units.length - 1) {
    n /= base;
    i += 1;
  }
  // toPrecision alone would print 99.7 as 1.0e+2.
  const digits = n >= 10 ? Math.round(n) : Number(n.toPrecision(2));
  return `${digits}${units[i] ?? ''}`;
}

export function count(n: number): string {
  if (n >= 10 && n < 10_000) return Math.round(n).toLocaleString();
  return scaled(n < 0.05 ? 0 : n, 1000, ['', ' k', ' M', ' G']);
}

export function bytes(n: number): string {
  return scaled(Math.round(n), 1024, [' B', ' KiB', ' MiB', ' GiB', ' TiB', ' PiB']);
}

export function bytesPerSec(n: number): string {
  return `${bytes(n)}/s`;
}

export function seconds(s: number): string {
  if (s === 0) return '0 s';
  if (s < 1) return scaled(s * 1e6, 1000, [' µs', ' ms']);
  if (s < 120) return `${s < 10 ? s.toFixed(1) : Math.round(s)} s`;
  return s < 7200 ? `${Math.round(s / 60)} min` : `${Math.round(s / 3600)} h`;
}
