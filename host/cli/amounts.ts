/**
 * Sizes, counts and ages as the archive commands and checks print them.
 */
export { bytesText } from '../disk/sizes.js';

/** `1 file`, `2 files` */
export function counted(count: number, one: string, many = `${one}s`): string {
  return `${count} ${count === 1 ? one : many}`;
}

/** `45 s`, `12 min`, `3.5 h`, `2.0 d` */
export function ageText(ms: number): string {
  const sec = Math.max(0, Math.round(ms / 1000));
  if (sec < 120) return `${sec} s`;
  if (sec < 7200) return `${Math.round(sec / 60)} min`;
  return sec < 172_800 ? `${(sec / 3600).toFixed(1)} h` : `${(sec / 86_400).toFixed(1)} d`;
}
