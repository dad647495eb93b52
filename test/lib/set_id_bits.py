"""
Prints the mode of set-id files after each operation that can clear the bits, by each kind of caller.
Run as root: set_id_bits.py DIR [LOWER]. With LOWER, DIR is an overlay that is not mounted yet: the
files are created in LOWER, and the command in $MOUNT then mounts it.
"""
import itertools
import os
import subprocess
import sys
import traceback

OWNER, MEMBER, STRANGER, GROUP = 2001, 2002, 2003, 3000
CALLERS = {'root': (0, 0), 'owner': (OWNER, GROUP), 'member': (MEMBER, GROUP),
           'stranger': (STRANGER, STRANGER)}
MODES = [0o6777, 0o2666]


def with_file(flags, action):
    return lambda path: action(os.open(path, flags))


OPERATIONS = {
    'open': with_file(os.O_RDWR, os.close),
    'append': with_file(os.O_WRONLY | os.O_APPEND, lambda fd: os.write(fd, b'x')),
    'write': with_file(os.O_RDWR, lambda fd: os.write(fd, b'x')),
    'fallocate': with_file(os.O_WRONLY, lambda fd: os.posix_fallocate(fd, 0, 9000)),
    'ftruncate': with_file(os.O_WRONLY, lambda fd: os.ftruncate(fd, 2)),
    'O_TRUNC': with_file(os.O_WRONLY | os.O_TRUNC, os.close),
    'truncate': lambda path: os.truncate(path, 2),
    'touch': os.utime,
    'rename': lambda path: (os.rename(path, path + '~'), os.rename(path + '~', path)),
    'chown': lambda path: os.chown(path, OWNER, GROUP),
}


def run_as(caller, action):
    """Returns the errno, or 0."""
    uid, gid = CALLERS[caller]
    pid = os.fork()
    if pid != 0:
        return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])

    try:
        os.setgroups([])
        os.setgid(gid)
        os.setuid(uid)
        action()
        os._exit(0)
    except OSError as e:
        os._exit(e.errno)
    finally:
        traceback.print_exc()
        os._exit(255)


def create(path, mode):
    with open(path, 'w') as file:
        file.write('program')
    os.chown(path, OWNER, GROUP)
    os.chmod(path, mode)


cases = {f'{name} {caller} {mode:o}': (action, caller, mode) for (name, action), caller, mode
         in itertools.product(OPERATIONS.items(), CALLERS, MODES)}
top, source = sys.argv[1], sys.argv[-1]
os.mkdir(f'{source}/files')
os.chmod(f'{source}/files', 0o777)
for name, (_, _, mode) in cases.items():
    create(f'{source}/files/{name}', mode)
if source != top:
    subprocess.run(os.environ['MOUNT'], shell=True, check=True)

os.chdir(f'{top}/files')
for name, (action, caller, _) in cases.items():
    errno = run_as(caller, lambda: action(name))
    print(f'{name}: errno {errno}, mode {os.stat(name).st_mode & 0o7777:o}')

# This call changes nothing, so the kernel passes it on without checking the caller.
create('installed', 0o4755)
with open('installed', 'a'):
    run_as('stranger', lambda: os.chown('installed', -1, -1))
print(f"empty chown: mode {os.stat('installed').st_mode & 0o7777:o}")
