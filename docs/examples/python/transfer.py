"""A transfer that cannot overdraw: `transfer.py transfer ID FROM TO AMOUNT`. AMOUNT is 1 or more."""

import sys

from tetrarch import Client, Error


def transfer(client: Client, id: str, source: str, target: str, amount: int) -> str:
    """Returns `done` or `refused`. Every call with the same id has the result of the first."""
    record, source, target = f"transfers/{id}", f"accounts/{source}", f"accounts/{target}"
    is_new = {"key": record, "exists": False}
    moved = client.txn({
        "if": [is_new, {"key": source, "op": "ge", "value": amount}, {"key": target, "exists": True}],
        "then": [{"patch": source, "add": -amount}, {"patch": target, "add": amount}, {"put": record, "value": "done"}],
    })
    if moved["succeeded"]:
        return "done"
    # The refusal is recorded too, so that a delayed earlier request cannot move the money after it.
    refused = client.txn({"if": [is_new], "then": [{"put": record, "value": "refused"}], "else": [{"get": record}]})
    return "refused" if refused["succeeded"] else str(refused["results"][0]["row"]["value"])


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["transfer", id, source, target, amount] if amount.isdecimal() and int(amount) > 0:
            try:
                print(transfer(Client(), id, source, target, int(amount)))
            except Error as error:
                sys.exit(f"{error}; a run with the same ID moves no money twice")
        case _:
            sys.exit(__doc__)
