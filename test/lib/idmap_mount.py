#!/usr/bin/env python3
"""idmap_mount.py SOURCE TARGET PID: a bind mount with the id mapping of a process's user namespace.

mount(8) can do that only from util-linux 2.39 on. A failure prints the errno's name.
"""
import ctypes, errno, os, struct, sys

OPEN_TREE, MOVE_MOUNT, MOUNT_SETATTR = 428, 429, 442
AT_FDCWD, AT_EMPTY_PATH = -100, 0x1000
OPEN_TREE_CLONE, MOUNT_ATTR_IDMAP, MOVE_MOUNT_F_EMPTY_PATH = 1, 0x100000, 4
libc = ctypes.CDLL(None, use_errno=True)


def call(*args):
    result = libc.syscall(*(ctypes.c_long(a) if isinstance(a, int) else a for a in args))
    return result if result >= 0 else sys.exit(errno.errorcode[ctypes.get_errno()])


source, target, pid = sys.argv[1:]
tree = call(OPEN_TREE, AT_FDCWD, os.fsencode(source), OPEN_TREE_CLONE)
attr = struct.pack('4Q', MOUNT_ATTR_IDMAP, 0, 0, os.open(f'/proc/{pid}/ns/user', os.O_RDONLY))
call(MOUNT_SETATTR, tree, b'', AT_EMPTY_PATH, attr, len(attr))
call(MOVE_MOUNT, tree, b'', AT_FDCWD, os.fsencode(target), MOVE_MOUNT_F_EMPTY_PATH)
