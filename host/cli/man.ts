/**
 * Generates the manual pages scoutfs(8) and scoutfs-fenced(8).
 *
 * Commands, options and mount options come from the tables that the program itself uses, so the
 * pages cannot drift from it. `npm run man` writes them to docs/man, and a test compares the
 * result. Each page starts with the line by which `install-helpers` recognizes its own files.
 */
import { FLAG_OPTIONS, NUMBER_OPTIONS, TEXT_OPTIONS } from '../mount/options.js';
import { GROUPS, withSubcommands } from './command.js';
import type { CommandSpec, OptionSpec } from './command.js';
import { fencedCommand } from './commands/fenced.js';
import { FENCED_VARIABLES } from '../admin/fencing/config.js';
import { ownOptions } from './frame.js';
import { exampleLines, synopsis } from './help.js';

type Entry = readonly [term: string, text: string];

const HEAD = `.\\" Made by \`npm run man' from the registrations in host/cli; do not edit.
.TH scoutfs 8
.SH NAME
scoutfs \\- create, mount, check and manage scoutfs volumes
.SH SYNOPSIS
.B scoutfs
.I command
.RI [ args ]
.SH DESCRIPTION
scoutfs is a clustered POSIX file system for archives. A volume consists of a metadata
device and a data device, each a block device or an image file. Each mount is served by
a FUSE daemon.
.PP
Options may come before or after a command's arguments. Long options may be abbreviated
to a unique prefix, and \\-\\- ends the options.
.PP
.B SIZE
is a number, optionally followed by K, M, G, T or P for powers of 1024. KiB and KB
mean the same as K, and 1.5T is 1536G.
Numbers are decimal, hexadecimal with 0x, or octal with a leading 0.
.B TIME
is a number of seconds, or a duration such as 90s, 2min or 1.5h.
.PP
Every command accepts
.B \\-\\-help
and
.BR \\-\\-usage .
With
.B \\-\\-json
a command prints one JSON object, or one per line if it lists many results.
64-bit numbers are printed as JSON strings.
.PP
.B scoutfs \\-\\-help
lists the commands,
.B scoutfs help
.I command
describes one, and
.B scoutfs \\-\\-version
prints the version.
.SH EXIT STATUS
0 on success. 1 if a command fails; standard error then has the cause and the line
.RB \\(lq scoutfs:
.I command
.BR failed: \\(rq.
64 for invalid options or arguments.
.PP
The commands from MOUNTING to SETUP exit with 2 for invalid options or arguments, and
report errors in one line that starts with
.RB \\(lq scoutfs:
.IR command :\\(rq.
.PP
.BR check ,
.B scrub
and
.B dump\\-metadata
exit with 1 if the volume is corrupt, and with 2 if they could not run.
.B archive verify
exits with 1 if a copy or a file is bad, and with 2 if it could not run.
.B repair
exits with 0 if the volume is consistent, 1 if it was repaired without loss, 2 if the repair
could not run, 3 if it was repaired with losses, and 4 if it was not repaired.
.B doctor
exits with 1 for warnings, 2 for errors, and 3 if it could not run.
For these commands, output that cannot be written and an internal error count as a failure to
run; after the first write of a repair, they give 4.
`;

const SIGNALS: readonly Entry[] = [
  ['SIGTERM, SIGINT', 'Commit and unmount. Processes that still use the mount after 4 seconds, ' +
    'or at a second signal, get errors'],
  ['SIGHUP', 'Commit and reopen the log. The volume stays mounted'],
  ['SIGUSR1', 'Abort the mount and discard uncommitted changes, like scoutfs umount -f. Never ' +
    'use this signal for log rotation'],
  ['SIGUSR2', 'Write request counters to debug_counters in the run directory'],
];

const ENVIRONMENT: readonly Entry[] = [
  ['SCOUTFS_MOUNT_PATH', 'The default for --path'],
  ['SCOUTFS_RUN_DIR', 'The run directory; /run/scoutfs by default'],
  ['SCOUTFS_TARGET, SCOUTFS_TAPE_CONFIG', 'The defaults for --target and --config of tape'],
];

const FILES: readonly Entry[] = [
  ['/run/scoutfs/f.FSID.r.RID/', 'The control tree of a mount: status, counters, mount options ' +
    'and fence requests'],
  ['/run/scoutfs/.mounts/', 'One record per daemon. Automatic fencing needs the records of dead ' +
    'daemons; do not delete them'],
  ['/var/log/scoutfs/scoutfs.log', 'The default log of all daemons. If that directory is missing ' +
    'or read-only, or SCOUTFS_RUN_DIR is set, scoutfs.log is in the run directory'],
  ['/etc/scoutfs/scoutfs-fenced.conf', 'The configuration of scoutfs-fenced(8)'],
  ['/etc/scoutfs/fence-agents.conf', 'The usual place of its table of fence devices'],
  ['/etc/scoutfs/tape/TARGET.yaml', 'The configuration of a tape target'],
  ['/var/lib/scoutfs/inodes/', 'The next inode number of each volume, so that none is issued ' +
    'again after a rollback. If SCOUTFS_RUN_DIR is set, .inodes is in the run directory'],
  ['/var/lib/scoutfs/tape/TARGET/', 'The default place of its index; tape scan rebuilds it'],
  ['/usr/libexec/scoutfs/installations/', 'The copies of the .deb or .rpm from which programs ' +
    'run. An upgrade keeps those that are in use; scoutfs restart moves a mount to the newest'],
  ['/sbin/mount.scoutfs, /sbin/mount.fuse.scoutfs', 'Helpers for mount(8), from install-helpers'],
  ['/sbin/umount.fuse.scoutfs, /sbin/umount.fuse', 'Helpers for umount(8), from install-helpers. ' +
    'Without them umount(8) returns before the mount has left its cluster'],
  ['/sbin/*mount.fuseblk*', 'The same helpers, for mounts without the option nosyncfs'],
];

/** A test runs these in order. */
export const MAN_EXAMPLES: readonly { title: string; commands: readonly string[] }[] = [
  { title: 'Create a volume for one host, 10.0.0.1, and mount it', commands: [
    'scoutfs install-helpers',
    'scoutfs mkfs -Q 0,10.0.0.1,12345 /dev/meta /dev/data',
    'mount -t scoutfs -o metadev_path=/dev/meta,quorum_slot_nr=0 \\',
    '    /dev/data /mnt/archive',
  ] },
  { title: 'Show its free space, cluster state and health', commands: [
    'scoutfs df -h -p /mnt/archive',
    'scoutfs cluster /mnt/archive',
    'scoutfs doctor /mnt/archive',
  ] },
  { title: 'Unmount it, check it and back up its metadata', commands: [
    'umount /mnt/archive',
    'scoutfs check /dev/meta /dev/data',
    'scoutfs dump-metadata /dev/meta /backup/archive.dump',
  ] },
];

const TAIL = `.SH NOTES
fsync(2), sync(2), syncfs(2) and umount(2) make changes durable.
docs/limits.md in the package lists all differences from a local file system, and
docs/space.md the required device sizes.
.SH SEE ALSO
.BR mount (8),
.BR scoutfs\\-fenced (8)
`;

function escape(text: string): string {
  return text.replaceAll('\\', '\\e').replaceAll('-', '\\-').replace(/^([.'])/, '\\&$1');
}

function listText(entries: readonly Entry[]): string {
  return entries.map(([term, text]) => `.TP\n.B ${escape(term)}\n${escape(text)}.\n`).join('');
}

function optionText(o: OptionSpec): string {
  const value = o.value === undefined ? '' : `=${o.value}`;
  const short = o.short === undefined ? '' : `-${o.short}, `;
  return `.TP\n.B ${escape(`${short}--${o.long}${value}`)}\n${escape(o.description)}\n`;
}

function commandText(spec: CommandSpec): string {
  const args = synopsis(spec);
  const options = ownOptions(spec).map(optionText).join('');
  const head = escape(`${spec.name} ${args}`.trimEnd());
  const examples = spec.examples === undefined ? ''
    : `.PP\n.nf\n${spec.examples.flatMap(exampleLines).map(escape).join('\n')}\n.fi\n`;
  return `.SS ${head}\n${escape(spec.description)}.\n${examples}${options}`;
}

function mountOptionsText(): string {
  const entries: Entry[] = [
    ...TEXT_OPTIONS.map((o): Entry => [`${o.name}=${o.value.toUpperCase()}`, o.help]),
    ...FLAG_OPTIONS.map((o): Entry => [o.name, o.help]),
    ...NUMBER_OPTIONS.map((o): Entry => [`${o.name}=N`, `${o.help}. Range ${o.min} to ${o.max}${
      o.def === null ? '' : `, default ${o.def}`}${o.live ? '. Live' : ''}`]),
  ];
  return `.SH MOUNT OPTIONS
Options are separated by commas, and
.B metadev_path
is required. The generic options of
.BR mount (8)
are also accepted. Options in milliseconds accept a unit, as in 10s. To change an option marked
\\(lqLive\\(rq on a mounted volume, write to its file under mount_options/ in the control tree.
${listText(entries.map(([term, text]) => [term, text.charAt(0).toUpperCase() + text.slice(1)]))}`;
}

function examplesText(): string {
  return MAN_EXAMPLES.map(({ title, commands }) => `.PP\n${escape(title)}:\n.PP\n.RS 4\n.nf\n${
    commands.map(escape).join('\n')}\n.fi\n.RE\n`).join('');
}

/** The pages by file name. */
export function manPages(commands: readonly CommandSpec[]): Record<string, string> {
  return { 'scoutfs.8': manPage(commands), 'scoutfs-fenced.8': fencedPage() };
}

const FENCED_HEAD = `.\\" Made by \`npm run man' from host/cli; do not edit.
.TH scoutfs\\-fenced 8
.SH NAME
scoutfs\\-fenced \\- fence failed scoutfs mounts
.SH SYNOPSIS
.B scoutfs\\-fenced
.RB [ \\-n | \\-\\-check ]
.RB [ \\-c
.IR FILE ]
.br
.B scoutfs fenced
.RB [ \\-n | \\-\\-check ]
.RB [ \\-c
.IR FILE ]
.br
.B scoutfs fenced \\-\\-confirm\\-off
.IR ADDRESS | META\\-DEVICE
.RB [ \\-y ]
.RB [ \\-\\-force ]
.SH DESCRIPTION
Before the leader releases the locks of a failed mount, it must be sure that the mount
cannot write to the devices. It requests fencing by creating the directory
.I fence/RID
in its control tree. This daemon polls all quorum members on its host for such requests,
and handles them concurrently, with the standard fence agents or a fence program. On success
the daemon writes 1 to the request's
.I fenced
file, and otherwise to its
.I error
file. Until then it keeps writing to the
.I progress
file, which makes the leader wait. On an error the leader steps down, and the next leader
repeats the request.
.PP
Run this daemon on every host that has a quorum slot. Mounts on the leader's own host are
fenced without it.
`;

const FENCED_TAIL = `.SH FENCE DEVICES
The table has one line for each fence device, and must have owner root and mode 0600:
.PP
.RS
ADDRESS[,ADDRESS] AGENT NAME=VALUE ...
.RE
.PP
ADDRESS is a host's IPv4 address in the cluster. AGENT is one of ClusterLabs' fence agents, such as
.BR fence_ipmilan (8),
and gets the parameters on standard input. Quote values that contain spaces; # starts a comment.
A host is fenced when, on each of its lines, the action off has succeeded and the action status
then reports off, and its mount ignores a probe through the metadata device. A virtual machine that
is not on is started first, which discards a saved state.
The host stays off. The daemon never powers off its own host.
It asks every device for its status at its start, after a reload and hourly;
scoutfs doctor reports the results.
.SH FENCE PROGRAM
A fence program of your own must exit with status 0 only when the mount can
no longer write to either device. Several instances may run at once. One that exceeds the
time limit is killed with its process group, and has failed. Its environment has the variables
that the configuration exports, and:
.TP
.B SCOUTFS_FENCED_REQ_RID
The id of the mount to fence, as 16 hexadecimal digits.
.TP
.B SCOUTFS_FENCED_REQ_IP
The IPv4 address of that mount's host.
.SH SIGNALS
SIGHUP reloads the configuration and the table. If either is invalid, the daemon reports that and
keeps the old one. SIGTERM and SIGINT stop the daemon and the running agents and programs.
.SH ENVIRONMENT
.TP
.B SCOUTFS_FENCED_CONFIG_FILE
The configuration file, unless \\-c is given; /etc/scoutfs/scoutfs\\-fenced.conf by default.
.TP
.B SCOUTFS_RUN_DIR
The directory of the mounts' control trees; /run/scoutfs by default.
.SH EXIT STATUS
0 after SIGTERM, SIGINT or \\-n. 1 if the configuration is unreadable or invalid, or if
\\-\\-check finds a device that fails or a host without one, or if
\\-\\-confirm\\-off refuses or times out. 2 for invalid options.
.SH SEE ALSO
.BR scoutfs (8)
`;

function fencedPage(): string {
  return `${FENCED_HEAD}.SH OPTIONS\n${ownOptions(fencedCommand).map(optionText).join('')}` +
    '.SH CONFIGURATION\nA shell fragment that bash sources. A file that causes a bash error is ' +
    `rejected.\nExported variables are passed to the agents and the fence program.\n${
      listText(FENCED_VARIABLES.map((v) => [v.name, v.description]))}${FENCED_TAIL}`;
}

/** scoutfs(8) in roff. */
function manPage(commands: readonly CommandSpec[]): string {
  const groups = GROUPS.map((group) => {
    const members = commands.filter((c) => c.group === group);
    if (members.length === 0) return '';
    const texts = withSubcommands(members).map(commandText);
    return `.SH ${escape(group.toUpperCase())}\n${texts.join('')}`;
  });
  return [
    HEAD, ...groups, mountOptionsText(),
    `.SH SIGNALS\nThe daemon of a mount handles these signals:\n${listText(SIGNALS)}`,
    `.SH ENVIRONMENT\n${listText(ENVIRONMENT)}`,
    `.SH FILES\n${listText(FILES)}`,
    `.SH EXAMPLES\n${examplesText()}`,
    TAIL,
  ].join('');
}
