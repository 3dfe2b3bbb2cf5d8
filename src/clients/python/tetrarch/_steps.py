"""Counts or deletes a prefix in steps: requests that each have the client's timeout, and return a cursor."""

from dataclasses import replace

from . import _limits as limits
from ._call import Call
from ._connection import View
from ._encoding import Document
from ._errors import TetrarchError, with_outcome
from ._retry import send


async def run_steps(view: View, call: Call, field: str) -> int:
    """Returns a number of the last step. A node that knows no steps does all the work in the first one."""

    def read(result: Document) -> tuple[int, str | None]:
        return int(result[field]), result.get("next")

    cursor: str | None = None
    while True:
        headers = {**call.headers, "KV-Step-Ms": str(limits.STEP_MS), "KV-Step-Cursor": cursor}
        try:
            number, cursor = (await send(view, replace(call, headers=headers, unknown_at=[]))).parse(read)
        except TetrarchError as error:
            if call.kind == "read" or (cursor is None and error.outcome != "applied"):
                raise
            # A step has deleted keys, and others may be left.
            raise with_outcome(error, "unknown", call.idempotency_key) from error
        if cursor is None:
            return number
