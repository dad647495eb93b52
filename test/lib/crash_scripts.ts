/**
 * Python programs that kill a daemon right after a call that has to commit, as a power cut would.
 * They can stand between the double quotes of a shell.
 */

/** Arguments: a file, a command, the daemon. A page that mmap has dirtied is still mapped. */
export const BESIDE_MAPPING = `import mmap, os, sys
fd = os.open(sys.argv[1], os.O_RDWR | os.O_CREAT)
os.write(fd, b'old\\n')
page = mmap.mmap(fd, 4)
page[:] = b'new\\n'
status = os.system(sys.argv[2])
os.kill(int(sys.argv[3]), 9)
os._exit(status != 0)`;

/** Arguments: the mount point, the daemon. A concurrent test can keep any mount busy briefly. */
export const UNMOUNT_AND_KILL = `import ctypes, errno, os, sys, time
libc = ctypes.CDLL(None, use_errno=True)
while libc.umount2(sys.argv[1].encode(), 0) != 0:
    assert ctypes.get_errno() == errno.EBUSY
    time.sleep(0.1)
try: os.kill(int(sys.argv[2]), 9)
except ProcessLookupError: pass`;
