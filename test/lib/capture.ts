/**
 * A packet capture of a test's own network namespace, with tcpdump, and the cluster traffic in it.
 */
import { spawn } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { Background } from './background.js';
import { until } from './until.js';

const PCAP_HEADER_BYTES = 24;
const RECORD_HEADER_BYTES = 16;
const ETHERNET_BYTES = 14;
const UDP_HEADER_BYTES = 8;
const IPPROTO_UDP = 17;

export interface Captured {
  protocol: 'tcp' | 'udp';
  from: string;
  to: string;
  toPort: number;
  payload: Buffer;
}

export class Capture {
  private constructor(private readonly path: string, private readonly tcpdump: Background) {}

  /** Captures IPv4 TCP and UDP on `device`. @param prefix enters the test's namespace */
  static async start(path: string, prefix: readonly string[], device: string): Promise<Capture> {
    const tcpdump = new Background(spawn('setpriv', ['--pdeathsig', 'KILL', ...prefix, 'sh', '-c',
      'exec tcpdump -i "$1" -n -U --immediate-mode -B 9999 -Z root -w - "$2" >"$0"',
      path, device, 'ip and (tcp or udp)'], { stdio: ['ignore', 'pipe', 'pipe'] }));
    await until(() => tcpdump.err.includes('listening on'), 'tcpdump has started');
    return new Capture(path, tcpdump);
  }

  /** The packets so far that have a payload. */
  packets(): Captured[] {
    return packetsIn(this.path);
  }

  async stop(): Promise<void> {
    this.tcpdump.child.kill('SIGTERM');
    await this.tcpdump.ended;
  }
}

/** The packets with a payload in a pcap file that has only IPv4 TCP and UDP. */
export function packetsIn(path: string): Captured[] {
  const file = readFileSync(path);
  const packets: Captured[] = [];
  for (let at = PCAP_HEADER_BYTES; at + RECORD_HEADER_BYTES <= file.length;) {
    const end = at + RECORD_HEADER_BYTES + file.readUInt32LE(at + 8);
    if (end > file.length) break;
    packets.push(parseFrame(file.subarray(at + RECORD_HEADER_BYTES, end)));
    at = end;
  }
  return packets.filter((p) => p.payload.length > 0);
}

function parseFrame(frame: Buffer): Captured {
  const ip = frame.subarray(ETHERNET_BYTES);
  const segment = ip.subarray(4 * (ip.readUInt8(0) & 15), ip.readUInt16BE(2));
  const isUdp = ip[9] === IPPROTO_UDP;
  return {
    protocol: isUdp ? 'udp' : 'tcp', from: ip.subarray(12, 16).join('.'),
    to: ip.subarray(16, 20).join('.'), toPort: segment.readUInt16BE(2),
    payload: segment.subarray(isUdp ? UDP_HEADER_BYTES : 4 * (segment.readUInt8(12) >> 4)),
  };
}
