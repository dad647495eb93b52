/**
 * Reads the configuration of updatedb, for `setup` and `doctor`. Source: updatedb.conf(5).
 */
export const UPDATEDB_CONFIG = '/etc/updatedb.conf';
export const PRUNED_TYPES = ['scoutfs', 'fuse.scoutfs', 'fuseblk.scoutfs'];

/** Matches up to the closing quote, and captures the value. */
export function settingPattern(name: string): RegExp {
  return new RegExp(`^\\s*${name}\\s*=\\s*"([^"]*)"`, 'm');
}

export function valuesOf(config: string, name: string): string[] {
  const [, value = ''] = settingPattern(name).exec(config) ?? [];
  return value.match(/\S+/g) ?? [];
}

export function prunedTypes(config: string): string[] {
  return valuesOf(config, 'PRUNEFS').map((type) => type.toLowerCase());
}
