/**
 * An HTTP listen address: `9400`, `10.1.2.3:9400` or `[::1]:9400`. A port alone means the loopback
 * address, which other hosts cannot reach.
 */
import { isIP } from 'node:net';
import { errnoError } from '../observe/errors.js';

export interface HttpAddress {
  /** An IPv4 or IPv6 address. */
  host: string;
  /** 0 for any free port. */
  port: number;
}

const LOOPBACK = '127.0.0.1';
const PORT_MAX = 65535;

/** @throws EINVAL */
export function parseHttpAddress(text: string): HttpAddress {
  const [, six, four, digits = ''] =
    /^(?:(?:\[([^\]]*)\]|([^:[\]]*)):)?(\d{1,5})$/.exec(text) ?? [];
  const host = six ?? four ?? LOOPBACK;
  const port = Number(digits);
  if (digits === '' || port < 1 || port > PORT_MAX || isIP(host) !== (six === undefined ? 4 : 6)) {
    throw errnoError('EINVAL', 'must be PORT, ADDRESS:PORT or [ADDRESS]:PORT, with an IP address');
  }
  return { host, port };
}

export function httpAddressText({ host, port }: HttpAddress): string {
  return `${host.includes(':') ? `[${host}]` : host}:${port}`;
}
