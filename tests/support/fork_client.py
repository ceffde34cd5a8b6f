"""The process that is started in place of one that is forked: it stands for a forked one (see fork_server)."""

import json
import os
import signal
import socket
import sys


def is_open(number: str) -> bool:
    """Not what /proc/self/fd was itself read with."""
    return os.path.exists(f"/proc/self/fd/{number}")


def main() -> None:
    path, *words = sys.argv[1:]
    files = [*map(int, filter(is_open, os.listdir("/proc/self/fd")))]
    link = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    link.connect(path)
    request = {"words": words[words[0] == "-m" :], "cwd": os.getcwd(), "environment": dict(os.environ), "files": files}
    socket.send_fds(link, [json.dumps(request).encode()], files)
    signal.signal(signal.SIGTERM, lambda *_: link.send(b"T"))
    code = int(link.recv(16) or -signal.SIGKILL)
    if code < 0:
        signal.signal(-code, signal.SIG_DFL) if -code not in (signal.SIGKILL, signal.SIGSTOP) else None
        os.kill(os.getpid(), -code)
    os._exit(code)


if __name__ == "__main__":
    main()
