"""Applications that must not notice a restart. Each prints `ready`, and runs until its input ends.

    python3 restart_users.py holder DIRECTORY CONTROL-FILE
    python3 restart_users.py counter FILE
    python3 restart_users.py nfs_writer FILE
    python3 restart_users.py service DIRECTORY
"""
import ctypes, fcntl, mmap, os, select, sys
from agent import child, content, same, until, waiting
from offline_waits import finish, get, put, release, stage_part


def rounds():
    print('ready', flush=True)
    nr = 0
    while not select.select([0], [], [], 0.02)[0]:
        yield nr
        nr += 1


def new(name, data=b''):
    fd = os.open(name, os.O_RDWR | os.O_CREAT)
    os.write(fd, data)
    return fd


def holder(directory, control_path):
    """Holds every kind of state, and has children that wait for a lock and for offline data."""
    os.makedirs(directory + '/many')
    os.chdir(directory)
    top = os.open('.', os.O_RDONLY)
    cold = content(1, 0, 4)
    put('cold', cold)
    release('cold')
    reader = child(lambda: same(get('cold') == cold, True, 'staged data'))
    until(lambda: waiting(top), 'the reader waits')

    lock = new('lock')
    fcntl.flock(lock, fcntl.LOCK_EX)
    locker = child(lambda: fcntl.flock(new('lock'), fcntl.LOCK_EX))

    names = ['%0200d' % i for i in range(200)]
    for name in names: os.link('lock', 'many/' + name)
    listing = os.scandir('many')
    seen = [next(listing).name]
    gone = new('gone', b'g' * 50000)
    os.unlink('gone')
    mapped = mmap.mmap(new('mapped', bytes(8192)), 8192)
    mapped[:5] = b'dirty'
    control = os.open(control_path, os.O_RDONLY)
    text = get(control_path)
    begun = os.read(control, 3)

    log = os.open('log', os.O_WRONLY | os.O_CREAT | os.O_APPEND)
    lines = b''
    for nr in rounds():
        lines += b'%d\n' % nr
        os.write(log, b'%d\n' % nr)
        os.mkdir('d')
        os.rename('d', 'e')
        os.rmdir('e')
        same(get(control_path), text, 'a control file')

    same(get('log'), lines, 'appends')
    same(os.getcwd(), directory, 'working directory')
    same(os.pread(gone, 99999, 0), b'g' * 50000, 'unlinked file')
    same(sorted(seen + [entry.name for entry in listing]), names, 'listing')
    same(begun + os.read(control, 999), text, 'half-read control file')
    mapped[4096:4100] = b'more'
    mapped.flush()
    same(get('mapped').replace(b'\0', b''), b'dirtymore', 'mapped writes')

    for pid in reader, locker: same(os.waitpid(pid, os.WNOHANG), (0, 0), 'a waiter')
    fcntl.flock(lock, fcntl.LOCK_UN)
    finish(locker, 'the waiter for the lock')
    stage_part(lambda flags: os.open('cold', flags), top, 'STAGE', 0, cold)
    finish(reader, 'the reader')


def counter(path):
    """Increments a number under a lock, and finally prints how often."""
    fd = new(path)
    count = 0
    for _ in rounds():
        fcntl.lockf(fd, fcntl.LOCK_EX)
        value = int(os.pread(fd, 20, 0) or 0)
        select.select([], [], [], 0.05)
        os.pwrite(fd, b'%d' % (value + 1), 0)
        fcntl.lockf(fd, fcntl.LOCK_UN)
        count += 1
    print(count)


def nfs_writer(path):
    """Writes through one handle as the NFS server, which the daemon recognizes by its name."""
    with open('/proc/self/comm', 'w') as comm: comm.write('nfsd')
    os.close(new(path))
    fd = os.open(path, os.O_WRONLY)
    data = b''
    for nr in rounds():
        record = b'%999d\n' % nr
        os.pwrite(fd, record, len(data))
        data += record

    os.fsync(fd)
    os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
    os.close(fd)
    same(get(path) == data, True, 'the written data')


def service(directory):
    """Depends on the paths of its working directory and of its open log."""
    IN_MODIFY, IN_EXCL_UNLINK = 2, 0x4000000
    os.chdir(directory)
    log = new('log')
    libc = ctypes.CDLL(None)
    events = libc.inotify_init()
    libc.inotify_add_watch(events, directory.encode(), IN_MODIFY | IN_EXCL_UNLINK)

    for _ in rounds():
        os.stat(directory + '/log')
        same(os.getcwd(), directory, 'the working directory')

    os.stat(directory + '/log')
    os.write(log, b'line')
    same(os.readlink('/proc/self/fd/%d' % log), directory + '/log', 'the path of the open log')
    same(select.select([events], [], [], 0)[0], [events], 'the inotify event')


globals()[sys.argv[1]](*sys.argv[2:])
