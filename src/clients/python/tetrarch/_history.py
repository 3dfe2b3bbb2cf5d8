"""Past versions, and rollbacks to them."""

from datetime import datetime

from . import _limits as limits
from ._call import Call, Reply
from ._connection import View
from ._encoding import Document, key_text, to_json
from ._errors import TetrarchError, with_outcome
from ._results import Rollback, RollbackChange, Version, read_key, read_optional_entry
from ._retry import send


def read_versions(page: Document) -> list[Version]:
    return [_read_version(item) for item in page["versions"]]


def _read_version(item: Document) -> Version:
    time = datetime.fromisoformat(item["time"]) if item.get("time") else None
    return Version(item["id"], item["type"], time, read_optional_entry(item.get("row")))


async def roll_back(view: View, path: str, target: Document, dry_run: bool) -> Rollback:
    """Writes only from the cursors of a plan: a retry with `target` would make another plan."""
    if not dry_run:
        plan = await _send_step(view, path, target, dry_run=True)
        target = {"cursor": plan.parse(lambda step: step["start"])}
    changes: list[RollbackChange] = []
    has_written = False
    while True:
        try:
            reply = await _send_step(view, path, target, dry_run)
            step, cursor = reply.parse(_read_step)
        except TetrarchError as error:
            if has_written or error.outcome == "applied":
                raise with_outcome(error, "unknown") from None
            raise
        changes += step.changes
        has_written |= any(change.status in ("done", "overwritten") for change in step.changes)
        has_written |= bool(reply.call.unknown_at)
        if cursor is None:
            return Rollback(changes, step.atomic, step.undo_at)
        target = {"cursor": cursor}


async def _send_step(view: View, path: str, target: Document, dry_run: bool) -> Reply:
    return await send(view, Call(
        "POST", path, to_json({**target, "dry_run": dry_run}), {"KV-Confirm": "prefix"},
        kind="read" if dry_run else "rollback", timeout=max(view.timeout, limits.ROLLBACK_STEP_MIN),
    ))


def _read_step(step: Document) -> tuple[Rollback, str | None]:
    changes = [RollbackChange(key_text(read_key(item)), item["action"], item["status"]) for item in step["changes"]]
    return Rollback(changes, bool(step.get("atomic")), datetime.fromisoformat(step["undo_at"])), step.get("next")
