"""The arguments of an application, and the helpers that all Python applications use. See ../main.rs."""

import contextlib
import ctypes
import os
import signal
import subprocess
import sys
import time

ADDRESSES = os.environ["APP_ADDRESSES"].split()
DATABASE = int(os.environ["APP_DATABASE"])
PATIENCE_SECONDS = 30
PR_SET_PDEATHSIG = 1


def url(client, database=DATABASE):
    """Returns the URL for the client with this number. Consecutive numbers get different nodes."""
    return f"redis://{ADDRESSES[client % len(ADDRESSES)]}/{database}"


def report(what, actual, expected):
    """Prints one line of the result, and fails unless it has the expected value."""
    print(f"{what}: {actual!r}", flush=True)
    assert actual == expected, f"{what}: expected {expected!r}"


def until(what, condition):
    deadline = time.monotonic() + PATIENCE_SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"not within {PATIENCE_SECONDS} s: {what}"
        time.sleep(0.01)


def end_with_parent():
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)


@contextlib.contextmanager
def workers(script, clients, stop):
    """Runs `script CLIENT` for each client number. After the block, `stop(client, process)` must end each."""
    processes = [
        subprocess.Popen([sys.executable, script, str(client)], preexec_fn=end_with_parent) for client in clients
    ]
    yield
    # One worker ends after the other, so that their last lines have one order.
    for client, process in zip(clients, processes):
        stop(client, process)
        report("exit code of a worker", process.wait(PATIENCE_SECONDS), 0)
