"""Processes that use files beside the batch calls (test/archiver/mounted/batch.test.ts).

  batch_users.py map             reads `PATH OFFSET BYTE` lines. Writes each byte through a shared
                                 mapping that stays dirty; an empty line unmaps all. Replies `ok`.
  batch_users.py churn DIR SEED  rewrites, renames and replaces the files of DIR until its input
                                 ends. After its first byte, a file is one byte repeated. It is
                                 verified before each change. Prints the number of changes.
"""
import mmap
import os
import random
import select
import sys


def serve_mappings():
    mappings = []
    for line in sys.stdin:
        if line.strip():
            path, offset, byte = line.split()
            fd = os.open(path, os.O_RDWR)
            mappings.append(mmap.mmap(fd, 0))
            os.close(fd)
            mappings[-1][int(offset)] = int(byte)
        else:
            while mappings:
                mappings.pop().close()
        print('ok', flush=True)


def churn(directory, seed):
    rng = random.Random(seed)
    os.chdir(directory)
    contents = {}
    for name in sorted(os.listdir()):
        with open(name, 'rb') as f:
            contents[name] = f.read()
    changes = 0
    while not select.select([0], [], [], 0.002)[0] or changes < 50:
        changes += 1
        name = rng.choice(sorted(contents))
        old = contents[name]
        new = bytes([changes % 255 + 1]) * len(old)
        how = rng.choice(['write', 'mmap', 'rename', 'replace'])
        fd = os.open(name, os.O_RDWR)
        if os.pread(fd, len(old) + 1, 0) != old:
            sys.exit(f'{name} has lost a change')
        if how == 'write':
            os.pwrite(fd, new, 0)
        elif how == 'mmap' and len(old) <= mmap.PAGESIZE:
            with mmap.mmap(fd, 0) as mapping:
                mapping[0] = new[0]
            new = new[:1] + old[1:]
        elif how == 'replace':
            with open('new', 'wb') as f:
                f.write(new)
            os.rename('new', name)
        else:
            del contents[name]
            os.rename(name, f'r{changes}')
            name, new = f'r{changes}', old
        os.close(fd)
        contents[name] = new
    print(changes)


if sys.argv[1] == 'map':
    serve_mappings()
else:
    churn(sys.argv[2], int(sys.argv[3]))
