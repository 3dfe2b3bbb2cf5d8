#!/usr/bin/env bash
# Runs typical loads on three local nodes of an instrumented server, for profile-guided optimization. The nodes
# write their raw profiles into DIR. It takes about a minute, needs curl, and uses six ports from
# TETRARCH_TRAINING_PORT (17101) on.
#
#   src/packaging/train.sh PROGRAM DIR
set -euo pipefail
[ $# -eq 2 ] || { sed -n '2,6s/^# \{0,1\}//p' "$0" >&2 && exit 2; }
program=$(realpath "$1") profiles=$(realpath "$2") port=${TETRARCH_TRAINING_PORT:-17101}
# No setting of the caller may lead these loads to a real cluster.
unset "${!TETRARCH_@}"
work=$(mktemp -d) pids=()
trap 'kill "${pids[@]}" 2>/dev/null || true; wait; rm -rf "$work"' EXIT

founders=1=127.0.0.1:$port,2=127.0.0.1:$((port + 1)),3=127.0.0.1:$((port + 2))
for node in 1 2 3; do
  LLVM_PROFILE_FILE=$profiles/node-$node.profraw "$program" serve --node "$node" --founders "$founders" \
    --listen "127.0.0.1:$((port + node - 1))" --etcd-listen "etcd=127.0.0.1:$((port + node + 2))" \
    --data-dir "$work/$node" 2>"$work/$node.log" &
  pids+=($!)
done
# The clients are the same program, and their work does not count.
export LLVM_PROFILE_FILE=$work/client.profraw TETRARCH_ENDPOINTS=${founders//[123]=/}
url=http://127.0.0.1:$port etcd=http://127.0.0.1:$((port + 3))/v3
request() { curl --silent --show-error --fail --fail-early --noproxy '*' "$@"; }
run() { "$program" "$@" >"$work/output" 2>&1 || { cat "$work/output" >&2 && return 1; }; }

# Another server may have one of the ports. A node logs that it listens only after it has bound all of its own.
for node in 1 2 3; do
  until grep -qs ' listening ' "$work/$node.log"; do
    kill -0 "${pids[node - 1]}" 2>/dev/null && [ "$SECONDS" -lt 120 ] && sleep 0.1 && continue
    cat "$work/$node.log" >&2
    echo "error: node $node did not start: if its port is taken, set TETRARCH_TRAINING_PORT" >&2 && exit 1
  done
done
request --retry 60 --retry-delay 1 --retry-all-errors "$url/readyz" >/dev/null

run bench kv --duration 2s --keys 2000 --connections 1,16,256 --pinned --no-idempotency
run bench kv --duration 2s --keys 2000 --connections 16,256 --http2
run bench kv --duration 2s --keys 300000 --connections 16 --batch 128
run bench kv --duration 2s --keys 200 --connections 8 --value-size 100KiB
for load in linearizable:transfer linearizable:profile lww:ycsb-a counter:counter set:cart; do
  run bench load --duration 2s --warmup 100ms --connections 16 --mode "${load%:*}" --workload "${load#*:}"
done

run ns create etcd --layout etcd
# curl repeats a request for each number in the fragment.
repeat() { request "$1#[1-1000]" "${@:2}" >/dev/null; }
request --no-buffer "$url/v1/ns/default/watch?prefix=" >/dev/null 2>&1 &
pids+=($!)
request --no-buffer "$etcd/watch" --data '{"create_request": {"key": "YQ=="}}' >/dev/null 2>&1 &
pids+=($!)
request --request PUT --data value "$url/v1/ns/default/keys/key-[1-1000]?ttl=1m" >/dev/null
repeat "$url/v1/ns/default/keys?prefix=key-&limit=50"
repeat "$etcd/kv/put" --data '{"key": "YQ==", "value": "dg=="}'
repeat "$etcd/kv/range" --data '{"key": "YQ==", "range_end": "eg=="}'
repeat "$etcd/kv/txn" --data '{"compare": [{"key": "YQ==", "target": "VERSION", "result": "GREATER"}],
  "success": [{"request_put": {"key": "YQ==", "value": "dg=="}}]}'
request "$etcd/lease/grant" --data '{"ID": 1, "TTL": 60}' >/dev/null
repeat "$etcd/lease/keepalive" --data '{"ID": 1}'
