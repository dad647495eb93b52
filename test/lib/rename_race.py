"""Renames the parent of a mount point while other processes walk its old name.

    python3 rename_race.py DIRECTORY ROUNDS

Prints how often the mount was detached, and how often the old name outlived the rename.
"""
import ctypes, mmap, os, signal, sys

WALKERS = 3
SIGNAL_INTERVAL_SEC = 0.0005
libc = ctypes.CDLL(None)
os.chdir(sys.argv[1])
rounds = int(sys.argv[2])
finished = ctypes.c_int.from_buffer(mmap.mmap(-1, 4))
stale = ctypes.c_int.from_buffer(mmap.mmap(-1, 4))


def walk():
    # A signal wakes a thread that waits for its LOOKUP, and its stack is then unavailable.
    signal.signal(signal.SIGALRM, lambda *_: None)
    signal.setitimer(signal.ITIMER_REAL, SIGNAL_INTERVAL_SEC, SIGNAL_INTERVAL_SEC)

    while (nr := finished.value) < rounds:
        os.path.exists('%d/inner' % nr)
        if finished.value > nr and os.path.exists(str(nr)):
            stale.value += 1


def rename_all():
    detached = 0
    for nr in range(rounds):
        if not os.path.ismount('%d/inner' % nr):
            assert libc.mount(b'none', b'%d/inner' % nr, b'tmpfs', 0, None) == 0

        os.rename(str(nr), str(nr + 1))
        finished.value = nr + 1
        detached += not os.path.ismount('%d/inner' % (nr + 1))
    return detached


os.makedirs('0/inner')
for _ in range(WALKERS):
    if os.fork() == 0:
        walk()
        os._exit(0)

try:
    detached = rename_all()
finally:
    finished.value = rounds

for _ in range(WALKERS):
    os.wait()
libc.umount(b'%d/inner' % rounds)
print('%d detached, %d stale' % (detached, stale.value))
