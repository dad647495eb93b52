"""File lock scenarios on several mounts of one volume.

usage: file_locks.py SCENARIO ARGUMENTS...    prints `ok`, or fails with the reason

A lock owner is a forked process that runs the functions it is sent. Calls go through libc, so that
Python does not restart them.
"""
import ctypes, errno, mmap, os, pickle, random, select, signal, sqlite3, struct, sys
from fcntl import (F_GETLK, F_OFD_GETLK, F_OFD_SETLK, F_OFD_SETLKW, F_RDLCK, F_SETLK, F_SETLKW,
                   F_UNLCK, F_WRLCK, LOCK_EX, LOCK_NB, LOCK_SH, LOCK_UN)

libc = ctypes.CDLL(None, use_errno=True)
FLOCK = 'hhqqi4x'
LIMIT_S = 120


def result(r):
    return 'ok' if r == 0 else errno.errorcode[ctypes.get_errno()].replace('DEADLOCK', 'DEADLK')


def flock(fd, how):
    return result(libc.flock(fd, how))


def lock(fd, cmd, kind, start=0, length=0):
    """`ok` or the errno; for GETLK `free`, or the holder's type, start, length and pid."""
    buf = ctypes.create_string_buffer(struct.pack(FLOCK, kind, 0, start, length, 0), 32)
    r = result(libc.fcntl(fd, cmd, buf))
    if r != 'ok' or cmd not in (F_GETLK, F_OFD_GETLK):
        return r
    kind, _, start, length, pid = struct.unpack(FLOCK, buf.raw)
    return 'free' if kind == F_UNLCK else (kind, start, length, pid)


def impatient(fn, *args):
    """Runs a blocking call while signals arrive."""
    signal.signal(signal.SIGALRM, lambda *_: None)
    signal.setitimer(signal.ITIMER_REAL, 0.002, 0.002)
    try:
        return fn(*args)
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)


def restart_on_usr1():
    signal.signal(signal.SIGUSR1, lambda *_: None)
    signal.siginterrupt(signal.SIGUSR1, False)


def expect(got, want, what):
    if got != want:
        sys.exit(f'{what}: {got!r} instead of {want!r}')


class Process:
    def __init__(self):
        orders, self.orders = os.pipe()
        self.results, results = os.pipe()
        self.pid = os.fork()
        if self.pid == 0:
            try:
                # Inherited descriptors would keep the parent's flock and OFD locks alive.
                for fd in set(range(3, 256)) - {orders, results}:
                    libc.close(fd)
                while order := os.read(orders, 4096):
                    fn, args = pickle.loads(order)
                    os.write(results, pickle.dumps(fn(*args)))
            except Exception:
                sys.excepthook(*sys.exc_info())
            os._exit(1)
        os.close(orders)
        os.close(results)

    def start(self, fn, *args):
        os.write(self.orders, pickle.dumps((fn, args)))

    def result(self, limit_s=LIMIT_S):
        if not select.select([self.results], [], [], limit_s)[0]:
            return 'blocked'
        return pickle.loads(os.read(self.results, 4096))

    def __call__(self, fn, *args):
        self.start(fn, *args)
        return self.result()

    def block(self, fn, *args):
        """Starts a call that must not return yet. It may not have reached the leader."""
        self.start(fn, *args)
        expect(self.result(0.1), 'blocked', f'{fn.__name__}{args}')

    def open(self, path, flags=os.O_RDWR | os.O_CREAT):
        return self(os.open, path, flags)

    def kill(self):
        os.kill(self.pid, signal.SIGKILL)
        os.waitpid(self.pid, 0)
        os.close(self.orders)
        os.close(self.results)


def settle(directory):
    """Waits until the leader has seen the mount's earlier RELEASEs, which close(2) does not."""
    fd = os.open(f'{directory}/barrier', os.O_RDWR | os.O_CREAT)
    lock(fd, F_GETLK, F_WRLCK)
    os.close(fd)


def random_call(r):
    """A function of a descriptor, and its other arguments."""
    far = r.choice([0] * 7 + [2 ** 63 - 40])
    extent = (far + r.randrange(24), r.randrange(12))
    kind = r.choice([F_RDLCK, F_RDLCK, F_WRLCK, F_WRLCK, F_UNLCK])
    how = r.choice([LOCK_SH, LOCK_EX, LOCK_UN])
    return r.choices([
        (flock, how | LOCK_NB), (flock, how),
        (lock, r.choice([F_SETLK, F_OFD_SETLK]), kind, *extent),
        (lock, r.choice([F_SETLKW, F_OFD_SETLKW]), kind, *extent),
        (lock, r.choice([F_GETLK, F_OFD_GETLK]), r.choice([F_RDLCK, F_WRLCK]), *extent),
    ], [3, 1, 8, 2, 6])[0]


def random_operations(seed, count, local, *mounts):
    """Processes on all mounts make each call on the volume and on a local file system."""
    r = random.Random(int(seed))
    homes = [mounts[i % len(mounts)] for i in range(2 * len(mounts))]
    processes = [Process() for _ in homes]
    files = [[] for _ in homes]
    seen = set()
    for name in 'ab':
        for directory in (local, mounts[0]):
            os.close(os.open(f'{directory}/{name}', os.O_CREAT))
    for step in range(int(count)):
        i, action = r.randrange(len(homes)), r.randrange(100)
        p, home, mine = processes[i], homes[i], files[i]
        if not mine or (action < 8 and len(mine) < 4):
            name, flags = r.choice('aab'), r.choice([os.O_RDWR] * 3 + [os.O_RDONLY, os.O_WRONLY])
            mine.append([p.open(f'{d}/{name}', flags) for d in (local, home)])
        elif action < 10 and len(mine) < 4:
            mine.append([p(os.dup, fd) for fd in r.choice(mine)])
        elif action < 18:
            for fd in mine.pop(r.randrange(len(mine))):
                p(os.close, fd)
            settle(home)
        elif action < 19:
            p.kill()
            settle(home)
            processes[i], files[i] = Process(), []
        else:
            fn, *args = random_call(r)
            want, got = [p(impatient, fn, fd, *args) for fd in r.choice(mine)]
            if isinstance(want, tuple) and isinstance(got, tuple):
                near = [q.pid for q, at in zip(processes, homes) if at == home]
                # Through FUSE, the pid is -1 if the caller, not the holder, uses OFD locks.
                pid = (-1 if args[0] == F_OFD_GETLK else got[3] if want[3] == -1
                       else want[3] if want[3] in near else 0)
                want = (*want[:3], pid)
            expect(got, want, f'step {step}: process {i}: {fn.__name__}{args}')
            seen.add('holder' if isinstance(got, tuple) else got)
    expect(seen, {'ok', 'EAGAIN', 'EINTR', 'EBADF', 'free', 'holder'}, 'kinds of results')


KINDS = {
    'flock': (flock, (LOCK_EX,), (LOCK_EX | LOCK_NB,), (LOCK_UN,)),
    'POSIX': (lock, (F_SETLKW, F_WRLCK), (F_SETLK, F_WRLCK), (F_SETLK, F_UNLCK)),
    'OFD': (lock, (F_OFD_SETLKW, F_WRLCK), (F_OFD_SETLK, F_WRLCK), (F_OFD_SETLK, F_UNLCK)),
}


def waits(*mounts):
    """A waiter is woken by unlock, close and exit, and can be interrupted and killed."""
    for name, (fn, wait, attempt, unlock) in KINDS.items():
        a, b, c = Process(), Process(), Process()
        fa, fb, fc = [p.open(f'{d}/{name}') for p, d in zip((a, b, c), mounts)]
        expect(a(fn, fa, *wait), 'ok', f'{name}: a free lock')
        expect(b(impatient, fn, fb, *wait), 'EINTR', f'{name}: a signal')
        b(restart_on_usr1)
        b.block(fn, fb, *wait)
        os.kill(b.pid, signal.SIGUSR1)
        os.kill(b.pid, signal.SIGSTOP)
        expect(os.WIFSTOPPED(os.waitpid(b.pid, os.WUNTRACED)[1]), True, f'{name}: a waiter stops')
        os.kill(b.pid, signal.SIGCONT)
        expect(b.result(0.1), 'blocked', f'{name}: SA_RESTART and SIGCONT restart the wait')
        a(fn, fa, *unlock)
        expect(b.result(), 'ok', f'{name}: woken by an unlock')
        a.block(fn, fa, *wait)
        b(os.close, fb)
        expect(a.result(), 'ok', f'{name}: woken by a close')
        fb = b.open(f'{mounts[1]}/{name}')
        b.block(fn, fb, *wait)
        c.block(fn, fc, *wait)
        b.kill()
        a.kill()
        expect(c.result(), 'ok', f'{name}: woken by an exit, past a killed waiter')
        c.kill()


def deadlock(*mounts):
    """Three processes on three mounts wait for each other, in two files."""
    ps = [Process() for _ in mounts]
    places = [('x', 0), ('x', 1), ('y', 0)]
    fds = [{n: p.open(f'{d}/{n}') for n in 'xy'} for p, d in zip(ps, mounts)]
    call = lambda i, at: (lock, fds[i][places[at][0]], F_SETLKW, F_WRLCK, places[at][1], 1)
    for i, p in enumerate(ps):
        p(*call(i, i))
    ps[0].block(*call(0, 1))
    ps[1].block(*call(1, 2))
    # A waiter that has not reached the leader yet closes the cycle itself.
    ps[2].start(*call(2, 0))
    ready = select.select([p.results for p in ps], [], [], LIMIT_S)[0]
    losers = [i for i, p in enumerate(ps) if p.results in ready]
    expect([ps[i].result() for i in losers], ['EDEADLK'], 'the cycle')
    for back in (0, 1):
        ps[losers[0] - back].kill()
        expect(ps[losers[0] - back - 1].result(), 'ok', 'the others continue')


def closing(here, there, *_):
    """Which close releases what."""
    a, b = Process(), Process()
    fa, fb = a.open(f'{here}/f'), b.open(f'{there}/f')
    for _ in range(20):
        expect(a(lock, fa, F_SETLK, F_WRLCK), 'ok', 'lock')
        a(os.close, a.open(f'{here}/f', os.O_RDONLY))
        expect(b(lock, fb, F_GETLK, F_WRLCK), 'free', 'closing any descriptor releases at once')
    quiet = a.open(f'{here}/f', os.O_RDONLY | os.O_NOATIME)
    a(lock, quiet, F_SETLK, F_RDLCK)
    expect(b(lock, fb, F_SETLK, F_WRLCK), 'EAGAIN', 'a lock through a handle without FLUSH')
    a(os.close, quiet)
    expect(b(lock, fb, F_SETLKW, F_WRLCK), 'ok', 'ends with that handle')
    b(lock, fb, F_SETLK, F_UNLCK)
    a(flock, fa, LOCK_EX)
    a(lock, fa, F_OFD_SETLK, F_WRLCK, 0, 1)
    a(lock, fa, F_SETLK, F_WRLCK, 1, 1)
    copy = a(os.dup, fa)
    a(os.close, fa)
    settle(here)
    expect([b(flock, fb, LOCK_SH | LOCK_NB), *[b(lock, fb, F_SETLK, F_WRLCK, at, 1) for at in (0, 1)]],
           ['EAGAIN', 'EAGAIN', 'ok'], 'flock and OFD locks stay with a copy of the descriptor')
    a(os.close, copy)
    expect([b(flock, fb, LOCK_SH), b(lock, fb, F_SETLKW, F_WRLCK)], ['ok', 'ok'], 'until it is closed')


def increment(path, name, rounds):
    fn, wait, _, unlock = KINDS[name]
    fd = os.open(path, os.O_RDWR)
    page = mmap.mmap(fd, 8)
    for i in range(rounds):
        expect(fn(fd, *wait), 'ok', 'lock')
        value = struct.pack('q', struct.unpack('q', page[:] if i % 2 else os.pread(fd, 8, 0))[0] + 1)
        if i % 3:
            page[:] = value
        else:
            os.pwrite(fd, value, 0)
        os.pwrite(fd, b'x', os.fstat(fd).st_size)
        fn(fd, *unlock)
    return 'ok'


def handover(rounds, *mounts):
    """Each holder sees the previous holder's write(2), mmap and file size."""
    for name in KINDS:
        with open(f'{mounts[0]}/{name}', 'wb') as f:
            f.write(bytes(8))
        ps = [Process() for _ in mounts]
        for p, d in zip(ps, mounts):
            p.start(increment, f'{d}/{name}', name, int(rounds))
        expect([p.result(3600) for p in ps], ['ok'] * len(ps), name)
        total = int(rounds) * len(ps)
        with open(f'{mounts[0]}/{name}', 'rb') as f:
            expect(f.read(), struct.pack('q', total) + b'x' * total, f'{name}: the counter')


def end(p, sig=None):
    """Lets a process exit, or sends it a fatal signal. It must be gone within seconds."""
    if sig is None:
        p.start(os._exit, 0)
    else:
        os.kill(p.pid, sig)
    expect(bool(select.select([os.pidfd_open(p.pid)], [], [], 10)[0]), True, f'ended by {sig}')


def with_timeout(fn, *args):
    signal.signal(signal.SIGALRM, lambda *_: None)
    signal.setitimer(signal.ITIMER_REAL, 0.2)
    return fn(*args)


def lock_files(directory, count):
    fds = [os.open(f'{directory}/many{i}', os.O_RDWR | os.O_CREAT) for i in range(count)]
    return {lock(fd, F_SETLK, F_WRLCK) for fd in fds}


def no_leader(daemon, mount):
    """Holders and waiters end while the leader is stopped. They leave no lock behind."""
    holders, waiters = [], []
    for name, (fn, wait, _, _) in KINDS.items():
        for sig in (None, signal.SIGTERM, signal.SIGKILL):
            path = f'{mount}/{name}{sig}'
            holder, waiter = Process(), Process()
            fd = holder.open(path)
            expect(holder(fn, fd, *wait), 'ok', name)
            if sig == signal.SIGTERM:
                holder(os.fsync, fd)
            holders.append((holder, sig, fd))
            waiters.append((waiter, sig, (fn, waiter.open(path), *wait)))
    many = Process()
    expect(many(lock_files, mount, 100), {'ok'}, 'many files')
    for holder, _, fd in holders:
        holder(os.write, fd, b'not committed')
    for waiter, sig, call in waiters:
        if sig is not None:
            waiter.block(*call)
    os.kill(int(daemon), signal.SIGSTOP)
    try:
        end(many, signal.SIGKILL)
        for holder, sig, _ in holders:
            end(holder, sig)
        for waiter, sig, call in waiters:
            if sig is None:
                waiter.start(with_timeout, *call)
                expect(waiter.result(10), 'EINTR', 'a wait with a timeout')
            else:
                end(waiter, sig)
    finally:
        os.kill(int(daemon), signal.SIGCONT)
    # The waiters that timed out still have their files open, and the leader grants their requests.
    heir = Process()
    for name, (fn, wait, _, _) in KINDS.items():
        for sig in (None, signal.SIGTERM, signal.SIGKILL):
            heir.start(fn, heir.open(f'{mount}/{name}{sig}'), *wait)
            expect(heir.result(10), 'ok', f'{name} is free afterwards')


def close_commits(name, daemon, mount):
    """Deletes a journal after the last fsync, closes the locked file and kills the daemon."""
    fn, wait, _, _ = KINDS[name]
    os.mkdir(f'{mount}/{name}')
    fd = os.open(f'{mount}/{name}/db', os.O_RDWR | os.O_CREAT)
    expect(fn(fd, *wait), 'ok', name)
    os.mknod(f'{mount}/{name}/journal')
    os.fsync(fd)
    os.unlink(f'{mount}/{name}/journal')
    os.close(fd)
    os.kill(int(daemon), signal.SIGKILL)


def serve(path):
    """Runs the lines of standard input, such as `flock wait`, and prints their results."""
    fd = os.open(path, os.O_RDWR | os.O_CREAT)
    for line in sys.stdin:
        name, action = line.split()
        fn, *calls = KINDS[name]
        print(fn(fd, *calls[['wait', 'try', 'unlock'].index(action)]), flush=True)


def create_and_lock(path):
    fd = libc.open(path.encode(), os.O_RDWR | os.O_CREAT, 0o644)
    return result(fd) if fd < 0 else flock(fd, LOCK_EX | LOCK_NB)


def creating(rounds, *mounts):
    """Processes on all mounts create the same lock file at once, as flock(1) does."""
    ps = [Process() for _ in mounts]
    for i in range(int(rounds)):
        for p, d in zip(ps, mounts):
            p.start(create_and_lock, f'{d}/{i}')
        expect(sorted(p.result() for p in ps), ['EAGAIN'] * (len(ps) - 1) + ['ok'], 'one holder')


def connect(path):
    db = sqlite3.connect(path, timeout=LIMIT_S, isolation_level=None)
    db.execute('pragma synchronous=full')
    return db


def sqlite_create(path, journal):
    db = connect(path)
    expect(db.execute(f'pragma journal_mode={journal}').fetchone()[0], journal, 'journal mode')
    db.execute('create table rows (name text primary key, filler blob)')
    db.close()


def sqlite_write(path, name):
    """Prints each row once its transaction has returned, until standard input ends."""
    db = connect(path)
    for i in range(sys.maxsize):
        db.execute('insert into rows values (?, randomblob(3000))', (f'{name}-{i}',))
        print(f'{name}-{i}', flush=True)
        # SQLite's busy handler polls, so a writer that never pauses starves the others.
        if select.select([sys.stdin], [], [], 0.1)[0]:
            break
    db.close()


def sqlite_serve(path, daemon=None):
    """Inserts each line of standard input as a row, and prints it once that has returned.

    After the row `last` it kills the daemon at once, so that no other commit comes between.
    """
    db = connect(path)
    for line in sys.stdin:
        db.execute('insert into rows values (?, randomblob(3000))', (line.strip(),))
        if line == 'last\n':
            os.kill(int(daemon), signal.SIGKILL)
        print(line, end='', flush=True)


def sqlite_read(path):
    db = connect(path)
    expect(db.execute('pragma integrity_check').fetchall(), [('ok',)], 'integrity_check')
    print(*[name for name, in db.execute('select name from rows')], sep='\n')


globals()[sys.argv[1]](*sys.argv[2:])
print('ok')
