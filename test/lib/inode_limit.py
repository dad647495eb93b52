"""Uses more inodes than kernel_inodes_max in several ways, and prints a line for each way.

Arguments: the mount point, its control directory, the limit, and the inodes per way.
A working directory, an open file and a mount point below the volume must stay intact.
"""
import ctypes
import json
import os
import struct
import subprocess
import sys
import time

mnt, control, limit, count = sys.argv[1], sys.argv[2], int(sys.argv[3]), int(sys.argv[4])
libc = ctypes.CDLL(None, use_errno=True)
inos = []


def cached():
    with open(f'{control}/debug/metrics') as metrics:
        return json.load(metrics)['scoutfs_kernel_inodes']


def creates(i):
    os.mknod(f'f{i}')
    inos.append(os.stat(f'f{i}').st_ino)


def links(i):
    os.link(f'f{i}', f'../link{i}')
    os.rename(f'f{i}', f'../renamed{i}')


def directories(i):
    os.mkdir(f'd{i}')
    os.path.exists(f'd{i}/missing')


def handles(i):
    os.close(libc.open_by_handle_at(held, struct.pack('<IiQQ', 16, 0x81, inos[i], 0), os.O_PATH))


for path in ('a/cwd', 'b/point', 'open'):
    os.makedirs(f'{mnt}/{path}')
os.chdir(f'{mnt}/a/cwd')
held = os.open(f'{mnt}/open/held', os.O_CREAT | os.O_RDWR)
subprocess.run(['mount', '-t', 'tmpfs', 'none', f'{mnt}/b/point'], check=True)
try:
    with open('/proc/self/mountinfo') as table:
        before = [line for line in table if mnt in line]
    for way in (creates, links, directories, handles):
        for i in range(count):
            way(i)
        deadline = time.monotonic() + 20
        while cached() > 1.2 * limit and time.monotonic() < deadline:
            time.sleep(0.1)
        print(way.__name__, 'ok' if cached() <= 1.2 * limit else cached())
    assert os.getcwd() == f'{mnt}/a/cwd'
    assert os.readlink(f'/proc/self/fd/{held}') == f'{mnt}/open/held'
    with open('/proc/self/mountinfo') as table:
        assert [line for line in table if mnt in line] == before
    print('intact')
finally:
    subprocess.run(['umount', f'{mnt}/b/point'], check=True)
