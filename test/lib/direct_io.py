"""O_DIRECT and AIO beside truncates, mappings, another mount and released files.

    python3 direct_io.py CASE HERE THERE

The arguments and the result are those of offline_waits.py.
"""
import ctypes, mmap, os, platform, signal, struct, sys, time
from agent import B, child, content, fail, libc, same, until, waiting
from offline_waits import finish, get, put, reap, release, stage_part, step

IO_SETUP, IO_SUBMIT, IO_GETEVENTS = {'x86_64': (206, 209, 208), 'aarch64': (0, 2, 4)}[platform.machine()]
PREAD, PWRITE = 0, 1
MIB = 1 << 20
ROUNDS = 12
# Twice the kernel's limit on background requests.
FLOOD = 2048


def syscall(*args):
    result = libc.syscall(*map(ctypes.c_long, args))
    if result < 0: raise OSError(ctypes.get_errno(), 'AIO')
    return result


class Aio:
    """Transfers `count` pieces of `size` bytes between `memory` and the same offsets of a file."""

    def __init__(self, fd, count, size):
        self.fd, self.count, self.size = fd, count, size
        self.memory = mmap.mmap(-1, count * size)
        self.context = ctypes.c_ulong()
        syscall(IO_SETUP, count, ctypes.addressof(self.context))

    def submit(self, op):
        base = ctypes.addressof(ctypes.c_char.from_buffer(self.memory))
        for at in range(0, len(self.memory), self.size):
            iocb = ctypes.create_string_buffer(struct.pack('<16xH2xI3Q16x', op, self.fd, base + at, self.size, at))
            pointer = ctypes.c_void_p(ctypes.addressof(iocb))
            syscall(IO_SUBMIT, self.context.value, 1, ctypes.addressof(pointer))

    def write(self, byte):
        self.memory[:] = bytes([byte]) * len(self.memory)
        self.submit(PWRITE)

    def wait(self):
        events = ctypes.create_string_buffer(32 * self.count)
        syscall(IO_GETEVENTS, self.context.value, self.count, self.count, ctypes.addressof(events), 0)
        same({result for result, in struct.iter_unpack('<16xq8x', events.raw)}, {self.size}, 'AIO results')


def open_direct(path, mode=os.O_RDWR | os.O_CREAT):
    return os.open(path, mode | os.O_DIRECT)


def truncate(here, there):
    """A truncate comes after the writes that were submitted before it, as on a local file system."""
    aio = Aio(open_direct(here), 8, MIB)
    for nr in range(1, ROUNDS):
        os.ftruncate(aio.fd, 8 * MIB)
        # The writes have to wait, in turn for cached pages to be dropped and for the lock.
        get(here if nr % 2 else there)
        aio.write(nr)
        os.ftruncate(aio.fd, 100)
        aio.wait()
        for path in here, there:
            same(os.stat(path).st_size, 100, 'size of ' + path)
            same(get(path), bytes([nr]) * 100, 'contents of ' + path)


def mapping(here, there):
    """Writes and a mapping change different bytes of one page, and neither undoes the other."""
    put(here, bytes(B))
    aio = Aio(open_direct(here), 2, 512)
    page = mmap.mmap(aio.fd, B)
    for nr in range(1, 200):
        aio.write(nr)
        page[2048 + nr] = nr
        aio.wait()
        same(set(page[:1024]), {nr}, 'written bytes in the mapping')
        if nr % 20 == 0: same(get(there) == page[:], True, 'equality of the other mount')
    same(page[2048:2248], bytes(range(200)), 'mapped bytes')


def readers(here, there):
    """Completed writes are visible on both mounts, although those have read the file meanwhile."""
    put(here, bytes(4 * MIB))
    aio = Aio(open_direct(here, os.O_WRONLY), 4, MIB)
    for nr in range(1, ROUNDS):
        aio.write(nr)
        get(here if nr % 2 else there)
        aio.wait()
        for path in here, there: same(get(path).count(nr), 4 * MIB, 'new bytes in ' + path)


def open_and_release(here, there, data):
    put(here, data)
    fd = open_direct(here, os.O_RDONLY)
    release(there)
    return fd, os.open(os.path.dirname(here), os.O_RDONLY)


def read_all(fd, count, data):
    aio = Aio(fd, count, len(data) // count)
    aio.submit(PREAD)
    aio.wait()
    if aio.memory[:] != data: fail('AIO has read wrong data')


def killed(here, there):
    """A direct reader of a released file can be killed."""
    data = content(1, 0, 16)
    fd, dir_fd = open_and_release(here, there, data)
    for read in lambda: os.preadv(fd, [mmap.mmap(-1, len(data))], 0), lambda: read_all(fd, 16, data):
        pid = child(read)
        until(lambda: waiting(dir_fd), 'the reader waits')
        os.kill(pid, signal.SIGKILL)
        same(reap(pid, 'the killed reader'), signal.SIGKILL, 'its wait status')
        until(lambda: not waiting(dir_fd), 'its wait has ended')


def flood(here, there):
    """Many AIO reads of a released file block no other file, and succeed once it is staged."""
    data = content(2, 0, FLOOD // 8)
    put(there + '.other', data)
    fd, dir_fd = open_and_release(here, there, data)
    pid = child(read_all, fd, FLOOD, data)
    until(lambda: waiting(dir_fd), 'the reader waits')

    def use_other():
        with open(here + '.other', 'r+b') as f, mmap.mmap(f.fileno(), 0) as pages:
            for nr in range(20):
                pages[0] = nr
                same(get(there + '.other')[0], nr, 'a mapped byte on the other mount')
                time.sleep(0.05)

    step('the user of another file', use_other)
    step('the stager', stage_part, lambda flags: os.open(there, flags), dir_fd, 'STAGE', 0, data)
    finish(pid, 'the reader')


if __name__ == '__main__':
    name = sys.argv[1]
    globals()[name](*(os.path.join(root, name) for root in sys.argv[2:]))
