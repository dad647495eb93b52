"""
Reads a byte of an offline file with handlers installed, sends the reader signals, and prints
`EINTR` or `waits`. Arguments: PATH, then signal names, or ^C to type that on the reader's terminal.
"""
import ctypes, errno, os, pty, signal, sys, time

path, *names = sys.argv[1:]
pid, terminal = pty.fork() if names == ['^C'] else (os.fork(), None)
if pid == 0:
    if terminal is None: os.setsid()
    for name in names: signal.signal(getattr(signal, name, signal.SIGINT), lambda *_: None)
    libc = ctypes.CDLL(None, use_errno=True)
    os.dup2(os.open(path, os.O_RDONLY), 77)
    libc.read(77, ctypes.create_string_buffer(1), 1)
    os._exit(ctypes.get_errno())

while open('/proc/%d/syscall' % pid).read().split()[1:2] != [hex(77)]: time.sleep(0.01)
for name in names:
    if terminal is None: os.kill(pid, getattr(signal, name))
    else: os.write(terminal, b'\3')
end = time.monotonic() + float(os.environ['PATIENCE_S'])
while time.monotonic() < end:
    done, status = os.waitpid(pid, os.WNOHANG)
    if done:
        print(errno.errorcode[os.WEXITSTATUS(status)])
        sys.exit()
    time.sleep(0.01)
os.kill(pid, signal.SIGTERM)
assert os.waitpid(pid, 0)[1] == signal.SIGTERM
print('waits')
