"""Celery with Redis as broker and result backend: a producer and two workers, each at its own node."""

import sys
import warnings

import redis
from celery import Celery, chain, chord, group
from celery.exceptions import SecurityWarning
from celery.signals import worker_ready
from common import PATIENCE_SECONDS, report, until, url, workers

CLIENT = int(sys.argv[1]) if len(sys.argv) > 1 else 0
WORKERS = [1, 2]
INVOICES = 40

app = Celery("shop", broker=url(CLIENT), backend=url(CLIENT))
store = redis.Redis.from_url(url(CLIENT))


@app.task
def invoice(number):
    store.hincrby("runs", number)
    return number * number


@app.task
def add(one, other):
    return one + other


@app.task
def total(amounts):
    return sum(amounts)


@app.task(bind=True)
def charge(self):
    if self.request.retries < 2:
        raise self.retry(countdown=0)
    return self.request.retries


@app.task(throws=(ValueError,))
def decline():
    raise ValueError("declined")


@worker_ready.connect
def announce(**_):
    store.sadd("ready", CLIENT)


def outcome(result):
    return result.get(timeout=PATIENCE_SECONDS, propagate=False)


def produce():
    until("the workers are ready", lambda: store.scard("ready") == len(WORKERS))
    replies = app.control.ping(timeout=PATIENCE_SECONDS, limit=len(WORKERS))
    report("ping", sorted(name for reply in replies for name in reply), [f"worker{n}@shop" for n in WORKERS])
    squares = outcome(group(invoice.s(number) for number in range(INVOICES))())
    report("group", squares, [number * number for number in range(INVOICES)])
    report("chain", outcome(chain(add.s(1, 2), add.s(3), add.s(4))()), 10)
    report("chord", outcome(chord(add.s(number, 1) for number in range(10))(total.s())), 55)
    report("countdown", outcome(add.apply_async((2, 2), countdown=0.2)), 4)
    report("priority", outcome(add.apply_async((3, 3), priority=6)), 6)
    report("attempts before a charge succeeds", outcome(charge.delay()), 2)
    declined = decline.delay()
    report("failure", (repr(outcome(declined)), declined.state), ("ValueError('declined')", "FAILURE"))


def main():
    with workers(__file__, WORKERS, lambda _, process: process.terminate()):
        produce()
    report("runs of each invoice", [int(runs) for runs in store.hvals("runs")], [1] * INVOICES)
    report("queued and unacknowledged", store.exists("celery", "unacked"), 0)


def work():
    # The worker's warnings are a part of the result, and this one depends on the user who runs it.
    warnings.simplefilter("ignore", SecurityWarning)
    app.worker_main(["--quiet", "worker", "--concurrency=2", f"--hostname=worker{CLIENT}@shop"])


if __name__ == "__main__":
    work() if CLIENT else main()
