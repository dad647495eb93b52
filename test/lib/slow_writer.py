"""A buffered write(2) that is delayed between its copy into the page cache and its WRITE request.

    python3 slow_writer.py HERE THERE THIRD PID

HERE and THERE are one directory through two mounts; THIRD is a directory on a mount whose daemon is
PID. The second half of the writer's buffer is mapped from THIRD, and that daemon is stopped, so the
writer sleeps after the first half. Meanwhile another mount takes the file's lock, and a mapping
reads the page again and dirties it. Its writeback must not undo the write.
"""
import ctypes, mmap, os, signal, sys
from agent import B, child, libc, same, until
from offline_waits import finish, get, put

MAP_FIXED = 0x10
here, there, third, daemon = sys.argv[1:]
put(here + '/file', bytes(2 * B))
put(third + '/source', b'W' * 8)
fd, other = os.open(here + '/file', os.O_RDWR), os.open(there + '/file', os.O_WRONLY)
source = os.open(third + '/source', os.O_RDONLY)
os.fsync(source)
page = mmap.mmap(fd, 2 * B)
same(page[0], 0, 'the first byte')
libc.mmap.restype = ctypes.c_void_p
buf = libc.mmap(None, 2 * B, mmap.PROT_READ | mmap.PROT_WRITE, mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS, -1, 0)
ctypes.memset(buf, ord('W'), B)
libc.mmap(ctypes.c_void_p(buf + B), B, mmap.PROT_READ, mmap.MAP_SHARED | MAP_FIXED, source, 0)

os.kill(int(daemon), signal.SIGSTOP)
writer = child(lambda: same(
    libc.pwrite(fd, ctypes.c_void_p(buf + B - 8), ctypes.c_size_t(16), ctypes.c_long(B - 8)), 16, 'written'))
until(lambda: page[B - 8] == ord('W'), 'the first half is in the page')
os.pwrite(other, b'B', 0)
page[8] = ord('M')
os.kill(int(daemon), signal.SIGCONT)
finish(writer, 'the writer')
page.flush()
data = get(there + '/file')
same(data[0:1] + data[8:9] + data[B - 8:B + 8], b'BM' + b'W' * 16, 'the three changes')
