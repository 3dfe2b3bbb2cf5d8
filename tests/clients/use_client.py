"""Uses the generated Python client. run.sh generates it, and gives the URL and a token for the keys `g…`."""

import importlib
import json
import os
import pkgutil
from io import BytesIO

import tetrarch_api
from tetrarch_api import AuthenticatedClient, Client, models
from tetrarch_api.api.cluster import get_cluster, get_overview
from tetrarch_api.api.keys import batch, delete_key, get_key, patch_key, put_key, scan, txn, watch
from tetrarch_api.api.leases import end_lease, grant_lease
from tetrarch_api.api.locks import acquire_lock
from tetrarch_api.api.operations import readyz
from tetrarch_api.types import File

URL = os.environ["TETRARCH_URL"]
NS = "default"
client = AuthenticatedClient(URL, token=os.environ["TETRARCH_TOKEN"], raise_on_unexpected_status=True)


def put(key: str, value: bytes) -> int:
    return int(put_key.sync_detailed(NS, key, client=client, body=File(BytesIO(value))).status_code)


def content(result: object) -> bytes:
    assert isinstance(result, File), result
    return result.payload.read()


def get(key: str) -> bytes:
    return content(get_key.sync(NS, key, client=client))


def code(result: object) -> str:
    assert isinstance(result, models.Problem), result
    return result.code


def check_modules() -> None:
    for module in pkgutil.walk_packages(tetrarch_api.__path__, "tetrarch_api."):
        importlib.import_module(module.name)


def check_token() -> None:
    assert code(get_key.sync(NS, "gpy/a", client=Client(URL))) == "unauthenticated"
    assert code(get_key.sync(NS, "other", client=client)) == "forbidden"
    assert readyz.sync(client=Client(URL)) == "ready\n"


def check_values() -> None:
    for number, value in enumerate([b"hello", bytes(range(256)), b'{"a": 1.50}', b""]):
        key = f"gpy/value {number}/ä?#%"
        assert (put(key, b"old"), put(key, value), get(key)) == (201, 204, value)
        assert delete_key.sync_detailed(NS, key, client=client).status_code == 204
        assert code(get_key.sync(NS, key, client=client)) == "key_not_found"
    put("gpy/text", b"a")
    assert content(patch_key.sync(NS, "gpy/text", client=client, body=models.KvOp(append="b"))) == b"ab"
    merge = models.PatchKeyJsonBody.from_dict({"a": [1]})
    assert content(patch_key.sync(NS, "gpy/json", client=client, body=merge)) == b'{"a":[1]}'
    assert code(put_key.sync(NS, "gpy/text", client=client, body=File(BytesIO()), if_none_match="*")) == (
        "precondition_failed"
    )


def check_scan() -> None:
    for name in "abc":
        put(f"gpy/scan/{name}", name.encode())
    first = scan.sync(NS, client=client, prefix="gpy/scan/", limit=2)
    assert isinstance(first, models.ScanPage) and first.items and first.next_, first
    last = scan.sync(NS, client=client, prefix="gpy/scan/", limit=2, cursor=first.next_)
    assert isinstance(last, models.ScanPage) and last.items and not last.next_, last
    assert [item.value for item in first.items + last.items if isinstance(item, models.Envelope)] == ["a", "b", "c"]
    names = scan.sync(NS, client=client, prefix="gpy/scan/", fields="key", limit=1)
    assert isinstance(names, models.ScanPage) and names.items == [models.ScanName(key="gpy/scan/a")], names


def check_transaction() -> None:
    put("gpy/a", b"100")
    merge = models.OpMerge.from_dict({"got": [70]})
    transfer = models.TxnRequest(
        if_=[models.Condition(key="gpy/a", op="ge", value=70)],
        then=[models.Op(patch="gpy/a", add=-70), models.Op(patch="gpy/b", merge=merge)],
        else_=[models.Op(get="gpy/a")],
    )
    for key, succeeds in [("py-1", True), ("py-1", True), ("py-2", False)]:
        reply = txn.sync(NS, client=client, body=transfer, idempotency_key=key)
        assert isinstance(reply, models.TxnReply) and reply.succeeded == succeeds, reply
        assert isinstance(reply.results[0].row, models.Envelope) and reply.results[0].row.value == "30", reply
    assert json.loads(get("gpy/b")) == {"got": [70]}


def check_batch_and_watch() -> None:
    lines = [models.BatchLine(id="x", put="gpy/batch", value="1"), models.BatchLine(get="gpy/batch")]
    body = File(BytesIO("\n".join(json.dumps(line.to_dict()) for line in lines).encode()))
    *results, end = map(json.loads, content(batch.sync(NS, client=client, body=body)).splitlines())
    written, read = map(models.BatchResult.from_dict, results)
    assert (written.id, written.status, read.value, models.BatchEnd.from_dict(end).failed) == ("x", 201, "1", 0)
    delete_key.sync(NS, "gpy/batch", client=client)
    poll = watch.sync(NS, client=client, key="gpy/batch", since="start", prefer="wait=30")
    assert isinstance(poll, models.WatchPoll) and poll.events[0].value == "1", poll
    poll = watch.sync(NS, client=client, key="gpy/batch", since=poll.events[0].cursor, prefer="wait=30")
    assert isinstance(poll, models.WatchPoll) and poll.events[0].type_ == "delete", poll


def check_lock() -> None:
    lease = grant_lease.sync(client=client, body=models.LeaseGrant(ttl="60s"))
    assert isinstance(lease, models.LeaseView), lease
    held = acquire_lock.sync(NS, "gpy/lock", client=client, body=models.LockAcquire(lease=lease.id))
    assert isinstance(held, models.LockHeld) and held.token > 0, held
    assert isinstance(end_lease.sync(lease.id, client=client), models.LeaseEnded)


def check_cluster() -> None:
    admin = AuthenticatedClient(URL, token=os.environ["TETRARCH_ADMIN_TOKEN"])
    status, overview = get_cluster.sync(client=admin), get_overview.sync(client=admin)
    assert isinstance(status, models.StatusDocument) and len(status.nodes) == 1, status
    assert isinstance(overview, models.OverviewDocument) and overview.cluster == status.cluster, overview


for check in (
    check_modules, check_token, check_values, check_scan, check_transaction, check_batch_and_watch, check_lock,
    check_cluster,
):
    check()
    print("ok", check.__name__)
