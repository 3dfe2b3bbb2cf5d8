"""A job queue with at-least-once delivery: `job_queue.py submit TEXT`, `job_queue.py work`."""

import sys
import time
import uuid
from collections.abc import Callable

from tetrarch import Client, check, op

QUEUE, JOBS, CLAIMS = "{mail}", "{mail}jobs/", "{mail}claims/"


def submit(kv: Client, text: str) -> None:
    kv.put(f"{JOBS}{time.time_ns()}-{uuid.uuid4()}", text)


def work(kv: Client, handle: Callable[[str], None]) -> None:
    """Handles jobs until an error occurs. Its claims end with its lease."""
    with kv.lease(ttl=10) as lease, kv.mirror(QUEUE) as queue:
        for snapshot in queue:
            for job in sorted(key for key in snapshot if key.startswith(JOBS)):
                claim = CLAIMS + job.removeprefix(JOBS)
                if queue.get(claim) or not queue.get(job):
                    continue
                if kv.txn(when=[check.exists(job), check.absent(claim)], then=[op.put(claim, lease.id, lease=lease)]):
                    handle(snapshot[job].text)
                    kv.txn(when=[check.value(claim, "eq", lease.id)], then=[op.delete(job), op.delete(claim)])


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["submit", text]:
            submit(Client(), text)
        case ["work"]:
            work(Client(), lambda text: print(text, flush=True))
        case _:
            sys.exit(__doc__)
