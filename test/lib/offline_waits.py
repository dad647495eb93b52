"""Programs that wait for offline data, and a stager that must get through regardless.

    python3 offline_waits.py CASE HERE THERE ARGUMENT...

HERE and THERE are one directory as seen through two mounts. Programs wait on HERE. Prints what went
wrong and exits with status 1, or prints nothing. Every step that could deadlock runs in a child
process with a time limit.
"""
import ctypes, errno, mmap, os, shutil, signal, struct, subprocess, sys, time
from agent import (B, MOVE_BLOCKS, READ, RELEASE, SIZE, STAGE, WRITE, child, content, fail, ioctl, libc,
                   same, stat, until, waiting)

MANAGE = 0x4070e902
SET_ATTR_X = 0x4068e813
RETENTION = 1 << 8
LIMIT_S = int(os.environ.get('STEP_LIMIT_S', 60))
DATA = content(1, 0, 9)[:8 * B + 100]


def reap(pid, what, steps=1):
    """The wait status of a child that has to exit soon."""
    end = time.monotonic() + steps * LIMIT_S
    while time.monotonic() < end:
        done, status = os.waitpid(pid, os.WNOHANG)
        if done: return status
        time.sleep(0.002)
    fail(what + ' hangs')


def finish(pid, what, steps=1):
    same(reap(pid, what, steps), 0, 'wait status of ' + what)


def step(what, fn, *args, steps=1):
    finish(child(fn, *args), what, steps)


def put(path, data):
    with open(path, 'wb') as f: f.write(data)


def get(path):
    with open(path, 'rb') as f: return f.read()


def release(path):
    fd = os.open(path, os.O_RDWR)
    ioctl(fd, RELEASE, struct.pack('<3Q', 0, -(-os.fstat(fd).st_size // B) * B, stat(fd)[0]))
    same(stat(fd)[1], 0, 'online blocks after the release')
    os.close(fd)


def by_inode(mount_fd, ino, flags):
    fd = libc.open_by_handle_at(mount_fd, struct.pack('<IiQI', 12, 0x81, ino, 0), flags)
    if fd < 0: raise OSError(ctypes.get_errno(), 'open_by_handle_at')
    return fd


def stage_part(opener, dir_fd, how, offset, data):
    """Opens the file, stages a part by STAGE or MOVE_BLOCKS, and closes the file."""
    try:
        fd = opener(os.O_RDWR)
        call = lambda cmd, arg: ioctl(fd, cmd, arg)
    except OSError as e:
        if e.errno != errno.ETXTBSY: raise
        fd = opener(os.O_RDONLY)
        call = lambda cmd, arg: ioctl(fd, MANAGE, struct.pack('<Ii', cmd, fd) + arg.ljust(104, b'\0'))
    os.fstat(fd)
    if how == 'STAGE':
        buf = ctypes.create_string_buffer(data, len(data))
        arg = struct.pack('<3Qi4x', stat(fd)[0], ctypes.addressof(buf), offset, len(data))
        same(call(STAGE, arg), len(data), 'staged bytes')
    else:
        source = os.open('.', os.O_TMPFILE | os.O_RDWR, dir_fd=dir_fd)
        os.write(source, data)
        call(MOVE_BLOCKS, struct.pack('<6Q', source, 0, len(data), offset, stat(fd)[0], 1))
        os.close(source)
    os.close(fd)


def stage_file(path, data, how='STAGE'):
    """In two parts, the first block last: every waiter outlasts the first close."""
    dir_fd = os.open(os.path.dirname(path), os.O_RDONLY)
    opener = lambda flags: os.open(path, flags)
    if len(data) > B: stage_part(opener, dir_fd, how, B, data[B:])
    stage_part(opener, dir_fd, how, 0, data[:B])


def waits(directory, ino, op=READ | WRITE | SIZE):
    fd = os.open(directory, os.O_RDONLY)
    try:
        return any(i == ino and o & op for i, _, o in waiting(fd))
    finally:
        os.close(fd)


def await_waiter(directory, ino, op=READ | WRITE | SIZE):
    until(lambda: waits(directory, ino, op), 'the program is listed as waiting')


def read_rest(fd):
    return b''.join(iter(lambda: os.read(fd, 1 << 20), b''))


def copied(path, copy):
    source = os.open(path, os.O_RDONLY)
    target = os.open(path + '.copy', os.O_WRONLY | os.O_CREAT)
    while copy(source, target): pass
    same(get(path + '.copy'), DATA, 'the copy')


def spliced(source, target):
    out, into = os.pipe()
    n = os.splice(source, into, 1 << 16)
    if n: same(os.splice(out, target, n), n, 'spliced bytes')
    return n


def mapped(path, kind):
    same(mmap.mmap(os.open(path, os.O_RDONLY), 0, kind, mmap.PROT_READ)[:], DATA, 'the mapping')


def stored(path):
    m = mmap.mmap(os.open(path, os.O_RDWR), 0)
    m[5:8] = b'new'
    m.flush()


def ran(path):
    same(subprocess.run([path, 'hello'], stdout=subprocess.PIPE).stdout, b'hello\n', 'the output')


def written(path, flags):
    same(os.pwrite(os.open(path, flags), b'new', 5), 3, 'written bytes')


CHANGED = DATA[:5] + b'new' + DATA[8:]
# name: (what the program does with the path and an earlier descriptor, listed as, contents after it)
WAITERS = {
    'read': (lambda p, _: same(get(p), DATA, 'the data'), READ, DATA),
    'old_descriptor': (lambda _, fd: same(read_rest(fd), DATA, 'the data'), READ, DATA),
    'mmap': (lambda p, _: mapped(p, mmap.MAP_SHARED), READ, DATA),
    'mmap_private': (lambda p, _: mapped(p, mmap.MAP_PRIVATE), READ, DATA),
    'mmap_store': (lambda p, _: stored(p), READ | WRITE, CHANGED),
    'sendfile': (lambda p, _: copied(p, lambda s, t: os.sendfile(t, s, None, 1 << 20)), READ, DATA),
    'splice': (lambda p, _: copied(p, spliced), READ, DATA),
    'copy_file_range': (lambda p, _: copied(p, lambda s, t: os.copy_file_range(s, t, 1 << 20)), READ, DATA),
    'execve': (lambda p, _: ran(p), READ, None),
    'write': (lambda p, _: written(p, os.O_WRONLY), WRITE, CHANGED),
    'write_rdwr': (lambda p, _: written(p, os.O_RDWR), WRITE, CHANGED),
    'append': (lambda p, _: written(p, os.O_WRONLY | os.O_APPEND), WRITE, DATA + b'new'),
    'truncate': (lambda p, _: os.truncate(p, 5000), SIZE, DATA[:5000]),
    'fallocate': (lambda p, _: os.posix_fallocate(os.open(p, os.O_WRONLY), 0, 20 * B), SIZE,
                  DATA.ljust(20 * B, b'\0')),
}


def meanwhile(path, size, inode_locked):
    """Everything else works. A waiting writer holds the inode lock that setxattr needs."""
    os.close(os.open(path, os.O_RDONLY))
    same(os.stat(path).st_size, size, 'the size')
    same(os.getxattr(path, 'user.a'), b'1', 'the xattr')
    same('user.a' in os.listxattr(path), True, 'the xattr is listed')
    if not inode_locked: os.setxattr(path, 'user.b', b'2')
    with open(path + '.neighbour', 'r+b') as f:
        same(f.read(), b'neighbour', 'another file of the lock group')
        os.pwrite(f.fileno(), b'n', 0)
        os.fsync(f.fileno())
    put(path + '.old', b'x')
    os.rename(path + '.old', path + '.new')
    os.unlink(path + '.new')


def matrix(here, there, waiter):
    for side in ('same', 'other'):
        for how in ('STAGE', 'MOVE_BLOCKS'):
            step('%s mount, %s' % (side, how), one_waiter, here, there, waiter, side, how, steps=5)


def one_waiter(here, there, waiter, side, how):
    act, op, after = WAITERS[waiter]
    name = '/%s-%s-%s' % (waiter, side, how)
    path = here + name
    data = DATA if after else get(shutil.which('echo'))
    put(path, data)
    put(path + '.neighbour', b'neighbour')
    os.chmod(path, 0o755)
    os.setxattr(path, 'user.a', b'1')
    ino = os.stat(path).st_ino
    old = os.open(path, os.O_RDONLY)
    same(os.pread(old, len(data), 0), data, 'the data before the release')
    stager = (here if side == 'same' else there) + name
    release(stager)
    program = child(act, path, old)
    await_waiter(here, ino, op)
    step('other work here', meanwhile, path, len(data), op in (WRITE, SIZE))
    step('other work there', meanwhile, there + name, len(data), False)
    same(os.waitpid(program, os.WNOHANG), (0, 0), 'the program still waits')
    step('the stager', stage_file, stager, data, how)
    finish(program, 'the program')
    for mount in (here, there): same(get(mount + name), after or data, 'the contents afterwards')
    same(waits(here, ino), False, 'a waiter is left')


def resized(here, there, size):
    for mode in ('644', '600'): step('mode ' + mode, one_resize, here, there, size, mode, steps=5)


def one_resize(here, there, size, mode):
    """Another mount resized the file before the release, and the kernel here has the old size."""
    name = '/resized-%s-%s' % (size, mode)
    put(here + name, DATA)
    os.chmod(here + name, 0o644)
    ino = os.stat(here + name).st_ino
    old = os.open(here + name, os.O_RDONLY)
    m = mmap.mmap(old, B, prot=mmap.PROT_READ)
    data = content(1, 0, 20)[:int(size)]
    put(there + name, data)
    os.chmod(there + name, int(mode, 8))
    release(there + name)
    program = child(lambda: same(m[:], data[:B], 'the mapping'))
    await_waiter(here, ino)
    step('open', lambda: os.open(here + name, os.O_RDONLY))
    step('stat', lambda: same(os.stat(here + name).st_size, len(data), 'the size'))
    def as_other_user():
        os.setuid(65534)
        same(os.access('/proc/self/fd/%d' % old, os.R_OK), mode == '644', 'read permission')
    step('access', as_other_user)
    step('the stager', stage_file, here + name, data)
    finish(program, 'the program')
    same(read_rest(old), data, 'the contents afterwards')


def renamed(here, there):
    """mv of a file whose append waits holds its directories; staging by inode number gets through."""
    for how in ('STAGE', 'MOVE_BLOCKS'):
        for d in ('from', 'to'): os.mkdir('%s/%s-%s' % (here, d, how))
        path, moved = ('%s/%s-%s/log' % (here, d, how) for d in ('from', 'to'))
        put(path, DATA)
        ino = os.stat(path).st_ino
        dir_fd = os.open(os.path.dirname(path), os.O_RDONLY)
        release(path)
        program = child(written, path, os.O_WRONLY | os.O_APPEND)
        await_waiter(here, ino, WRITE)
        mv = child(os.rename, path, moved)
        until(lambda: state(mv) == 'D', 'mv sleeps on the inode lock')
        # This invalidates the dentries here: a path lookup would need the directory's lock now.
        step('a change there', put, '%s/from-%s/other' % (there, how), b'x')
        step('the stager', stage_part, lambda flags: by_inode(dir_fd, ino, flags), dir_fd, how, 0, DATA)
        finish(program, 'the append')
        finish(mv, 'mv')
        same(get(moved), DATA + b'new', 'the contents afterwards')


def partly(here, there):
    """A mapping needs only its own block once the stager has closed its read-write descriptor."""
    path = here + '/partly'
    put(path, DATA)
    release(path)
    program = child(lambda: same(
        mmap.mmap(os.open(path, os.O_RDONLY), 0, prot=mmap.PROT_READ)[3 * B], DATA[3 * B], 'the byte'))
    await_waiter(here, os.stat(path).st_ino)
    step('the stager', stage_part, lambda flags: os.open(path, flags), -1, 'STAGE', 3 * B, DATA[3 * B:4 * B])
    finish(program, 'the program')


def unused(here, there):
    """A release drops the pages of an inode that counts as unused, where the kernel cannot prune it."""
    path = here + '/unused'
    put(path, DATA)
    fd = os.open(path, os.O_RDONLY)
    os.utime(there + '/unused')
    same(read_rest(fd), DATA, 'the data')
    ino = os.fstat(fd).st_ino
    os.close(fd)
    time.sleep(2.5)
    release(path)
    program = child(lambda: same(get(path), DATA, 'the data'))
    await_waiter(here, ino)
    step('the stager', stage_file, path, DATA)
    finish(program, 'the program')


def state(pid):
    return get('/proc/%d/stat' % pid).rsplit(b') ', 1)[1][:1].decode()


def raw_read(fd):
    """read(2) itself: Python would repeat it after EINTR."""
    buf = ctypes.create_string_buffer(B)
    if libc.pread(fd, buf, ctypes.c_size_t(B), ctypes.c_long(0)) < 0: os._exit(ctypes.get_errno())
    same(buf.raw, DATA[:B], 'the data')


def raw_change(path, call):
    if call(os.open(path, os.O_WRONLY)) < 0: os._exit(ctypes.get_errno())


CALLS = {
    'read': lambda p, _: raw_read(os.open(p, os.O_RDONLY)),
    'old_descriptor': lambda _, fd: raw_read(fd),
    'mmap': lambda p, _: mapped(p, mmap.MAP_SHARED),
    'write': lambda p, _: raw_change(p, lambda fd: libc.write(fd, b'x', 1)),
    'truncate': lambda p, _: raw_change(p, lambda fd: libc.ftruncate(fd, ctypes.c_long(5))),
}
# name: (signals sent in turn, wait status before the file is staged; None if the call goes on waiting)
SIGNALS = {
    'stop': ((signal.SIGSTOP, signal.SIGCONT, signal.SIGTSTP, signal.SIGCONT, signal.SIGWINCH), None),
    'handled': ((signal.SIGUSR1, signal.SIGUSR1, signal.SIGUSR1), errno.EINTR << 8),
    'stop_then_term': ((signal.SIGSTOP, signal.SIGCONT, signal.SIGTERM), signal.SIGTERM),
}


def signals(here, there, kind):
    sent, status = SIGNALS[kind]
    programs = {}
    for call, act in CALLS.items():
        path = '%s/%s-%s' % (here, kind, call)
        put(path, DATA)
        old = os.open(path, os.O_RDONLY)
        release(path)
        def program():
            signal.signal(signal.SIGUSR1, lambda *_: None)
            act(path, old)
        programs[call] = (child(program), path)
        await_waiter(here, os.stat(path).st_ino)
    for nr in sent:
        for pid, _ in programs.values(): os.kill(pid, nr)
        time.sleep(0.3)
    for call, (pid, path) in programs.items():
        # A page fault cannot return EINTR.
        if status is not None and (kind, call) != ('handled', 'mmap'):
            same(reap(pid, call), status, 'wait status of ' + call)
            continue
        same(os.waitpid(pid, os.WNOHANG), (0, 0), call + ' still waits')
        step('the stager', stage_file, path, DATA)
        finish(pid, call)


def retention(fd, on):
    ioctl(fd, SET_ATTR_X, struct.pack('<Q', RETENTION).ljust(88, b'\0') + struct.pack('<Q8x', on))


def retained(here, there):
    """Mappings of a retained file can be read. Stores into them never reach the file."""
    path = here + '/retained'
    put(path, DATA)
    fd = os.open(path, os.O_RDWR)
    writable = mmap.mmap(fd, 0)
    writable[5:8] = b'new'
    retention(fd, 1)
    step('a new mapping', lambda: same(mmap.mmap(fd, 0, prot=mmap.PROT_READ)[:], CHANGED, 'the mapping'))
    same(writable[:], CHANGED, 'the mapping that made the last change')
    version = stat(fd)[0]
    for reader in (path, there + '/retained'):
        writable[0:3] = b'bad'
        same(get(reader), CHANGED, 'the contents after a store')
    writable[0:3] = b'bad'
    try:
        writable.flush()
        fail('msync succeeds after a store into a retained file')
    except PermissionError:
        pass
    until(lambda: writable[:] == CHANGED, 'the mapping shows the file again')
    writable[0:3] = b'bad'
    retention(fd, 0)
    same(get(there + '/retained'), CHANGED, 'the contents after retention has ended')
    same(stat(fd)[0], version, 'the data version')


if __name__ == '__main__':
    globals()[sys.argv[1]](*sys.argv[2:])
