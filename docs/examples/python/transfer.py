"""A transfer that cannot overdraw: `transfer.py transfer ID FROM TO AMOUNT`. AMOUNT is 1 or more."""

import sys

from tetrarch import Client, TetrarchError, check, op


def transfer(kv: Client, id: str, source: str, target: str, amount: int) -> str:
    """Returns `done` or `refused`. Every call with the same id has the result of the first."""
    record, source, target = f"transfers/{id}", f"accounts/{source}", f"accounts/{target}"
    if kv.txn(
        when=[check.absent(record), check.value(source, "ge", amount), check.exists(target)],
        then=[op.add(source, -amount), op.add(target, amount), op.put(record, "done")],
    ):
        return "done"
    # The refusal is recorded too, so that a delayed earlier request cannot move the money after it.
    refused = kv.txn(when=[check.absent(record)], then=[op.put(record, "refused")], otherwise=[op.get(record)])
    earlier = None if refused.succeeded else refused.results[0].entry
    return earlier.text if earlier else "refused"


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["transfer", id, source, target, amount] if amount.isdecimal() and int(amount) > 0:
            try:
                print(transfer(Client(), id, source, target, int(amount)))
            except TetrarchError as error:
                sys.exit(f"{error}; a run with the same ID moves no money twice")
        case _:
            sys.exit(__doc__)
