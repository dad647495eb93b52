/**
 * A FUSE daemon that reads requests and never replies, like sshfs without its server. The kernel
 * then ignores SIGKILL for the callers. Its argument is the mount point.
 */
import { execFileSync } from 'node:child_process';
import * as fs from 'node:fs';

/** From struct fuse_in_header, fuse_out_header and fuse_init_out. */
const [UNIQUE_AT, MAJOR_AT, MINOR_AT, INIT_REPLY_BYTES] = [8, 16, 20, 80];

const device = fs.openSync('/dev/fuse', 'r+');
execFileSync('mount', ['-i', '-t', 'fuse.hung', '-o', 'fd=0,rootmode=40000,user_id=0,group_id=0',
  'hung', ...process.argv.slice(2)], { stdio: [device, 'inherit', 'inherit'] });

const request = Buffer.alloc(1 << 20);
fs.readSync(device, request);

const reply = Buffer.alloc(INIT_REPLY_BYTES);
reply.writeUInt32LE(reply.length);
reply.writeBigUInt64LE(request.readBigUInt64LE(UNIQUE_AT), UNIQUE_AT);
reply.writeUInt32LE(7, MAJOR_AT);
reply.writeUInt32LE(31, MINOR_AT);
fs.writeSync(device, reply);

for (;;) fs.readSync(device, request);
