"""RQ: a producer and two forking workers with schedulers, each at its own node."""

import logging
import os
import sys
from datetime import timedelta

import redis
from common import report, until, url, workers
from rq import Queue, Retry, Worker, get_current_job
from rq.exceptions import StopRequested

WORKERS = [1, 2]
THUMBNAILS = 20


class Declined(Exception):
    """The failure that some jobs are meant to have."""


class StoppableWorker(Worker):
    """Avoids two races in the shutdown of these versions of RQ and redis-py, which occur with a direct Redis, too."""

    def execute_job(self, job, queue):
        # A job ends the worker, because redis-py can swallow the exception that RQ raises for SIGTERM.
        super().execute_job(job, queue)
        if queue.name.startswith("stop"):
            raise StopRequested

    def unsubscribe(self):
        # The listening thread sleeps for a minute if the reply to UNSUBSCRIBE wakes it before it is told to stop.
        self.pubsub_thread.stop(timeout=0)
        super().unsubscribe()


def count_run():
    job = get_current_job()
    return job.connection.hincrby("runs", job.id)


def thumbnail(number):
    count_run()
    return number * number


def album():
    return sum(job.return_value() for job in get_current_job().fetch_dependencies())


def upload(failures):
    runs = count_run()
    if runs <= failures:
        raise Declined
    return runs


def settled(jobs):
    until("the jobs have ended", lambda: all(job.get_status() in ("finished", "failed") for job in jobs))
    return [job.return_value(refresh=True) for job in jobs]


def states(store):
    return [worker.get_state() for worker in Worker.all(connection=store)]


def produce(urgent, default):
    jobs = [(urgent if n % 4 == 0 else default).enqueue("rq_jobs.thumbnail", n) for n in range(THUMBNAILS)]
    dependent = default.enqueue("rq_jobs.album", depends_on=jobs[-1])
    report("results", settled(jobs), [number * number for number in range(THUMBNAILS)])
    report("dependent job", settled([dependent]), [(THUMBNAILS - 1) ** 2])
    report("runs with Retry", settled([default.enqueue("rq_jobs.upload", 2, retry=Retry(max=2))]), [3])
    failed = default.enqueue("rq_jobs.upload", 1)
    settled([failed])
    report("failed job is registered", default.failed_job_registry.get_job_ids() == [failed.id], True)
    report("runs after requeue", settled([default.failed_job_registry.requeue(failed)]), [2])
    return jobs


def main():
    store = redis.Redis.from_url(url(0))
    queues = [Queue(name, connection=store) for name in ("urgent", "default")]
    scheduled = queues[1].enqueue_in(timedelta(seconds=1), "rq_jobs.thumbnail", 7)
    with workers(__file__, WORKERS, lambda client, _: Queue(f"stop{client}", connection=store).enqueue(os.getpid)):
        until("the workers wait for jobs", lambda: states(store) == ["idle"] * len(WORKERS))
        jobs = produce(*queues)
        report("scheduled job", settled([scheduled]), [49])
    report("runs of each job", [int(runs) for runs in store.hmget("runs", [job.id for job in jobs])], [1] * THUMBNAILS)
    report("finished", [queue.finished_job_registry.count for queue in queues], [5, 19])
    left = [queue.count + queue.started_job_registry.count + queue.failed_job_registry.count for queue in queues]
    report("queued, started or failed", left, [0, 0])
    report("registered workers", Worker.count(connection=store), 0)


def work(client):
    # The worker's warnings are a part of the result, except those about the intended failures.
    logging.getLogger("rq.worker").addFilter(lambda record: "rq_jobs.Declined" not in record.getMessage())
    worker = StoppableWorker(["urgent", "default", f"stop{client}"], connection=redis.Redis.from_url(url(client)))
    worker.work(with_scheduler=True, logging_level="WARNING")


if __name__ == "__main__":
    work(int(sys.argv[1])) if len(sys.argv) > 1 else main()
