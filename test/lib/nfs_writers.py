"""Writers that share pages, through the NFS server and through another mount. Prints "ok".

    nfs_writers.py ROUNDS WRITE-DIR SERVER-DIR OTHER-DIR

SERVER-DIR and OTHER-DIR are two mounts. WRITE-DIR is an NFS client of the first. If it is the first
itself, this program imitates the server, which the daemon recognizes by its name.
"""
import ctypes
import os
import sys

PR_SET_NAME = 15
NOBODY = 65534
# Each record has whole pages, and shares its first and last page with its neighbours.
RECORD_BYTES = 10_000
rounds, write_dir, server_dir, other_dir = int(sys.argv[1]), *sys.argv[2:]


def open_for_writing(directory, name, mode):
    if directory == server_dir:
        ctypes.CDLL(None).prctl(PR_SET_NAME, b'nfsd')
    return os.open(f'{directory}/{name}', mode | os.O_DSYNC)


def write_and_verify(name, slot, directory, mode):
    fd = open_for_writing(directory, name, mode)
    readers = [os.open(f'{d}/{name}', os.O_RDONLY) for d in (server_dir, other_dir)]
    for i in range(rounds):
        record = bytes([i % 250 + 1]) * RECORD_BYTES
        os.pwrite(fd, record, slot * RECORD_BYTES)
        for reader in readers:
            assert os.pread(reader, RECORD_BYTES, slot * RECORD_BYTES) == record, (name, slot, i)
        if i % 3 == 0:
            os.posix_fadvise(readers[0], 0, 0, os.POSIX_FADV_DONTNEED)


def write_as_nobody(name, mode):
    os.setgid(NOBODY)
    os.setuid(NOBODY)
    os.write(open_for_writing(write_dir, name, mode), b'x')


def run_all(*calls):
    pids = []
    for function, *args in calls:
        pids.append(os.fork())
        if pids[-1] == 0:
            function(*args)
            os._exit(0)
    assert [os.waitpid(pid, 0)[1] for pid in pids] == [0] * len(pids)


for mode in (os.O_WRONLY, os.O_RDWR):
    name = f'shared{os.getpid()}.{mode}'
    with open(f'{server_dir}/{name}', 'wb') as file:
        file.write(bytes(3 * RECORD_BYTES))
        os.fchmod(file.fileno(), 0o666)
    # An NFS client would write back whole pages.
    uncached = 0 if write_dir == server_dir else os.O_DIRECT
    run_all((write_and_verify, name, 0, other_dir, os.O_WRONLY),
            (write_and_verify, name, 1, write_dir, mode | uncached),
            (write_and_verify, name, 2, other_dir, os.O_WRONLY))

    os.chmod(f'{server_dir}/{name}', 0o6777)
    run_all((write_as_nobody, name, mode))
    assert [os.stat(f'{d}/{name}').st_mode & 0o7777 for d in (server_dir, other_dir)] == [0o777] * 2
print('ok')
