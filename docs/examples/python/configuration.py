"""Live configuration: `configuration.py follow`, `set NAME=VALUE...`, or `rollback TIME` (ISO 8601)."""

import sys
from datetime import datetime

from tetrarch import Client, op

PREFIX = "config/"


def publish(kv: Client, settings: dict[str, str]) -> None:
    kv.txn(then=[op.put(PREFIX + name, value) for name, value in settings.items()])


def follow(kv: Client) -> None:
    with kv.mirror(PREFIX) as mirror:
        for snapshot in mirror:
            print({key.removeprefix(PREFIX): snapshot[key].text for key in sorted(snapshot)}, flush=True)


def roll_back(kv: Client, time: datetime) -> None:
    for change in kv.rollback(prefix=PREFIX, at=time).changes:
        print(change.action, change.key, change.status)


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["follow"]:
            follow(Client())
        case ["set", *pairs] if pairs and all("=" in pair for pair in pairs):
            publish(Client(), dict(pair.split("=", 1) for pair in pairs))
        case ["rollback", time]:
            roll_back(Client(), datetime.fromisoformat(time).astimezone())
        case _:
            sys.exit(__doc__)
