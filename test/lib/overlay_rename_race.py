"""Renames and removes each file of a directory while other processes look up its old name.

    python3 overlay_rename_race.py DIRECTORY

Prints the calls that failed.
"""
import ctypes, mmap, os, sys

WALKERS = 2
os.chdir(sys.argv[1])
names = os.listdir()
finished = ctypes.c_int.from_buffer(mmap.mmap(-1, 4))

for _ in range(WALKERS):
    if os.fork() == 0:
        while (nr := finished.value) < len(names):
            os.path.exists(names[nr])
        os._exit(0)

for nr, name in enumerate(names):
    try:
        # Every other rename exchanges the file with a whiteout.
        new = names[nr - 1] if nr % 2 == 1 else name + '.new'
        os.chmod(name, 0o600)
        os.rename(name, new)
        os.unlink(new)
    except OSError as error:
        print(error)
    finished.value += 1

for _ in range(WALKERS):
    os.wait()
