#!/usr/bin/env bash
# Runs typical loads on an instrumented server, for profile-guided optimization: first on three local nodes with plain
# HTTP, then on three with TLS and tokens. The nodes write their raw profiles into DIR. It takes a few minutes, needs
# curl with HTTP/2, and uses six ports from TETRARCH_TRAINING_PORT (17101) on.
#
#   src/packaging/train.sh PROGRAM DIR
set -euo pipefail
[ $# -eq 2 ] || { sed -n '2,6s/^# \{0,1\}//p' "$0" >&2 && exit 2; }
program=$(realpath "$1") profiles=$(realpath "$2") port=${TETRARCH_TRAINING_PORT:-17101}
# No setting of the caller may lead these loads to a real cluster.
unset "${!TETRARCH_@}"
work=$(mktemp -d) nodes=() watches=() curl_flags=()
trap 'stop_cluster; rm -rf "$work"' EXIT
# The clients are the same program, and their work does not count.
export LLVM_PROFILE_FILE=$work/client.profraw

addresses=("127.0.0.1:$port" "127.0.0.1:$((port + 1))" "127.0.0.1:$((port + 2))")
# How often curl sends each request. The compiler optimizes rarely run code for size.
repeats=3000

run() { "$program" "$@" >"$work/output" 2>&1 || { cat "$work/output" >&2 && return 1; }; }
curl=(curl --disable --no-progress-meter --fail --fail-early --noproxy '*')
request() { "${curl[@]}" "${curl_flags[@]}" "$@"; }
# repeat URL FLAG...: sends a request once for each number in the fragment of the URL, eight at a time.
repeat() { request --parallel --parallel-max 8 "$1#[1-$repeats]" "${@:2}" >/dev/null; }

# watch URL FLAG...: reads a stream in the background, until the cluster stops.
watch() {
  "${curl[@]}" "${curl_flags[@]}" --no-buffer "$@" >/dev/null &
  watches+=($!)
}

# start_node CLUSTER NODE FLAG...
start_node() {
  local name=$1-$2
  LLVM_PROFILE_FILE=$profiles/$name.profraw "$program" serve "${@:3}" \
    --etcd-listen "etcd=127.0.0.1:$((port + $2 + 2))" 2>"$work/$name.log" &
  nodes+=($!)
  # Another server may have one of the ports. A node logs that it listens only after it has bound all of its own.
  local deadline=$((SECONDS + 120))
  until grep -qs ' listening ' "$work/$name.log"; do
    kill -0 "${nodes[-1]}" 2>/dev/null && [ "$SECONDS" -lt "$deadline" ] && sleep 0.1 && continue
    cat "$work/$name.log" >&2
    echo "error: node $2 did not start: if its port is taken, set TETRARCH_TRAINING_PORT" >&2 && exit 1
  done
}

# connect SCHEME: directs the clients at the nodes, waits until these are ready, and creates the namespace `etcd`.
connect() {
  url=$1://${addresses[0]}
  etcd=$1://127.0.0.1:$((port + 3))
  export TETRARCH_ENDPOINTS=$url,$1://${addresses[1]},$1://${addresses[2]}
  request --retry 60 --retry-delay 1 --retry-all-errors "$url/readyz" >/dev/null 2>"$work/output" ||
    { cat "$work/output" >&2 && return 1; }
  run ns create etcd --layout etcd
}

start_plain_cluster() {
  local node
  for node in 1 2 3; do
    start_node plain "$node" --node "$node" --listen "${addresses[node - 1]}" --data-dir "$work/plain-$node" \
      --founders "1=${addresses[0]},2=${addresses[1]},3=${addresses[2]}"
  done
  connect http
}

# Starts nodes with the settings of a production cluster. The clients get the token of a user who is no administrator.
start_secure_cluster() {
  local node files=$work/secure
  run init --local --dir "$files" --backup-to "$work/backups" "${addresses[@]}"
  for node in 1 2 3; do start_node secure "$node" --config "$files/node-$node/tetrarch.toml"; done
  export TETRARCH_CA_FILE=$files/ca/ca.pem TETRARCH_TOKEN_FILE=$files/admin.token
  curl_flags=(--cacert "$TETRARCH_CA_FILE")
  connect https
  run auth set-role --rule 'default:all' --rule 'etcd:all' --rule 'bench-*:all' application
  run auth set-user --role application application
  run auth create-token --out "$files/application.token" application
  TETRARCH_TOKEN_FILE=$files/application.token
  echo "Authorization: Bearer $(cat "$TETRARCH_TOKEN_FILE")" >"$files/header"
  curl_flags+=(--header "@$files/header")
}

# A node writes its profile when it exits.
stop_cluster() {
  kill "${watches[@]}" "${nodes[@]}" 2>/dev/null || true
  wait
  nodes=() watches=()
}

# Fails if a watch has ended, since it then got none or only a part of the events.
check_watches() {
  local pid
  for pid in "${watches[@]}"; do
    kill -0 "$pid" 2>/dev/null || { echo "error: a watch has ended during the training" >&2 && return 1; }
  done
}

train_keys() {
  run bench kv --duration 2s --keys 2000 --connections 1,16,256 --pinned --no-idempotency
  run bench kv --duration 2s --keys 2000 --connections 16,256 --http2
}

train_bulk_writes() {
  run bench kv --duration 2s --keys 300000 --connections 16 --batch 128
  run bench kv --duration 2s --keys 200 --connections 8 --value-size 100KiB
}

# train_workloads MODE:WORKLOAD...
train_workloads() {
  local load
  for load in "$@"; do
    run bench load --duration 2s --warmup 100ms --connections 16 --mode "${load%:*}" --workload "${load#*:}"
  done
}

# Runs watches, TTLs, scans, transactions within a group, locks and lease renewals.
train_coordination() {
  local namespace=$url/v1/ns/default lease
  for _ in {1..8}; do watch "$namespace/watch?prefix="; done
  request --parallel --parallel-max 8 --request PUT --data value "$namespace/keys/key-[1-$repeats]?ttl=1m" >/dev/null
  repeat "$namespace/keys?prefix=key-&limit=50"
  request --request PUT --data "$repeats" "$namespace/keys/%7Bshop%7Dstock" >/dev/null
  repeat "$namespace/txn" --data '{"if": [{"key": "{shop}stock", "op": "ge", "value": 1}],
    "then": [{"patch": "{shop}stock", "add": -1}, {"put": "{shop}order", "value": "1 piece"}]}'
  request --parallel --parallel-max 8 --data '{"ttl": "1s"}' "$namespace/locks/lock-[1-1000]" >/dev/null
  lease=$(request --data '{"ttl": "10m"}' "$url/v1/leases" | sed -E 's/.*"id": *"?([^",}]+).*/\1/')
  repeat "$url/v1/leases/$lease/renew" --request POST
}

train_etcd_gateway() {
  watch "$etcd/v3/watch" --data '{"create_request": {"key": "YQ=="}}'
  repeat "$etcd/v3/kv/put" --data '{"key": "YQ==", "value": "dg=="}'
  repeat "$etcd/v3/kv/range" --data '{"key": "YQ==", "range_end": "eg=="}'
  repeat "$etcd/v3/kv/txn" --data '{"compare": [{"key": "YQ==", "target": "VERSION", "result": "GREATER"}],
    "success": [{"request_put": {"key": "YQ==", "value": "dg=="}}]}'
  request "$etcd/v3/lease/grant" --data '{"ID": 1, "TTL": 600}' >/dev/null
  repeat "$etcd/v3/lease/keepalive" --data '{"ID": 1}'
}

# grpc_message PROTOBUF: writes a message of under 256 bytes, given with \x escapes, with the prefix that gRPC needs.
grpc_message() {
  local length
  length=$(printf %b "$1" | wc -c)
  printf %b "\\x00\\x00\\x00\\x00\\x$(printf %02x "$length")$1"
}

grpc_flags=(--http2 --header 'Content-Type: application/grpc' --header 'TE: trailers')

# grpc METHOD COUNT PROTOBUF: makes so many calls. A failed call has the HTTP status 200 too, so this reads the trailers.
grpc() {
  local succeeded
  grpc_message "$3" >"$work/message"
  request "${grpc_flags[@]}" --parallel --parallel-max 32 --data-binary "@$work/message" --include \
    "$etcd/etcdserverpb.$1#[1-$2]" >"$work/responses"
  succeeded=$(grep -ao 'grpc-status: 0' "$work/responses" | wc -l) || true
  [ "$succeeded" = "$2" ] || { echo "error: only $succeeded of $2 calls of $1 succeeded" >&2 && return 1; }
}

# In these messages, each field is a byte with its number and type, and then a number, or a length and so many bytes.
train_etcd_grpc() {
  local key='\x0a\x01a' up_to_z='\x12\x01z' lease='\x08\x02' number
  local put="$key\\x12\\x05value" calls=$((4 * repeats))
  grpc_message "\\x0a\\x06$key$up_to_z" >"$work/watch"
  for _ in {1..8}; do watch "$etcd/etcdserverpb.Watch/Watch" "${grpc_flags[@]}" --data-binary "@$work/watch"; done
  for number in {0..9}; do grpc KV/Put 1 "\\x0a\\x02b$number\\x12\\x05value"; done
  grpc KV/Put "$calls" "$put"
  grpc KV/Range "$calls" "$key"
  grpc KV/Range "$repeats" "$key$up_to_z"
  # If the key's mod_revision is greater than 0, put it, as Kubernetes does after its comparison.
  grpc KV/Txn "$calls" "\\x0a\\x09\\x08\\x01\\x10\\x02\\x1a\\x01a\\x30\\x00\\x12\\x0c\\x12\\x0a$put"
  # The lease 2, with a TTL of 600 s.
  grpc Lease/LeaseGrant 1 '\x08\xd8\x04\x10\x02'
  grpc Lease/LeaseKeepAlive "$repeats" "$lease"
}

start_plain_cluster
train_keys
train_bulk_writes
train_workloads linearizable:transfer linearizable:profile lww:ycsb-a counter:counter set:cart
train_coordination
train_etcd_gateway
check_watches
stop_cluster

start_secure_cluster
train_keys
train_workloads linearizable:transfer linearizable-cas:counter
train_coordination
train_etcd_grpc
check_watches
