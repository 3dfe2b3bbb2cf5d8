#!/usr/bin/env bash
# Measures the longest gap between two successful writes when all packets of a leader's node are dropped.
# Three nodes and the clients run in network namespaces of their own. One client for each group that node 3
# leads writes at node 1, with an idempotency key, and waits for each answer. Fails if the writes do not go on,
# or if the fault had no effect.
#
#   tests/measure/dropped_packets.sh [RUNS]        needs root, ip and jq; five runs by default
set -euo pipefail
cd "$(dirname "$0")/../.."
runs=${1:-5}
[[ $runs =~ ^[1-9][0-9]*$ ]] || { echo "RUNS must be a positive number" >&2; exit 2; }
for tool in ip jq; do command -v "$tool" >/dev/null || { echo "$tool is missing" >&2; exit 2; }; done
. tests/kit/cluster.sh
near=tetrarch-near-$$ far=tetrarch-far-$$ switch=tetrarch-switch-$$
remove_network() {
  local name
  jobs -p | xargs -r kill -9 2>/dev/null || true
  wait 2>/dev/null
  for name in $near $far $switch; do ip netns del "$name" || true; done
}
trap 'remove_network; clean_up' EXIT

# The switch loses the packets, so that neither end sees a link go down.
ip netns add $switch
ip -n $switch link add bridge0 up type bridge
for end in near:1 far:2; do
  side=${end%:*}
  ip netns add "${!side}"
  ip -n $switch link add "$side" up master bridge0 type veth peer name eth0 netns "${!side}"
  ip -n "${!side}" address add "10.77.0.${end#*:}/24" dev eth0
  ip -n "${!side}" link set eth0 up
  ip -n "${!side}" link set lo up
done
addresses=('' 10.77.0.1:7101 10.77.0.1:7102 10.77.0.2:7103)
for node in 1 2 3; do
  ip netns exec "$([ $node = 3 ] && echo $far || echo $near)" "$binary" serve --node $node --groups 6 \
    --data-dir "$work/$node" --listen "${addresses[node]}" \
    --founders "1=${addresses[1]},2=${addresses[2]},3=${addresses[3]}" >"$work/$node.log" 2>&1 &
done

ask() { ip netns exec $near curl -fs --max-time 10 "${@:2}" "http://${addresses[1]}$1"; }
now_ms() { echo $((${EPOCHREALTIME/[.,]/} / 1000)); }

# Prints one key of each group that node 3 leads.
keys_of_node_3() {
  local key
  for key in $(seq 40); do
    ask "/v1/route?ns=default&key=$key" | jq -r "select(.leader == 3) | \"\(.group) $key\"" || true
  done | sort -uk1,1 | cut -d' ' -f2
}

# write KEY UNTIL_MS: writes again and again, and prints the longest gap.
write() {
  local last longest=0 now
  last=$(now_ms)
  while now=$(now_ms) && [ "$now" -lt "$2" ]; do
    ask "/v1/ns/default/keys/$1" -o /dev/null -X PUT -d value -H "Idempotency-Key: $1-$now" || continue
    now=$(now_ms)
    longest=$((now - last > longest ? now - last : longest)) last=$now
    sleep 0.01
  done
  echo $((now - last > longest ? now - last : longest))
}

for run in $(seq "$runs"); do
  for _ in $(seq 120); do
    mapfile -t keys < <(keys_of_node_3)
    [ "${#keys[@]}" -lt 2 ] || break
    sleep 1
  done
  [ "${#keys[@]}" -ge 2 ] || { echo "node 3 does not lead its groups"; tail "$work"/*.log; exit 1; }
  writers=() until=$(($(now_ms) + 6000))
  for key in "${keys[@]}"; do
    write "$key" "$until" >"$work/gap-$run-$key" &
    writers+=($!)
  done
  sleep 2
  ip -n $switch link set far nomaster
  wait "${writers[@]}"
  [ -z "$(keys_of_node_3)" ] || { echo "node 3 still leads: the fault had no effect"; exit 1; }
  ip -n $switch link set far master bridge0
  gap=$(sort -n "$work/gap-$run"-* | tail -1)
  [ "$gap" -lt 4000 ] || { echo "no write succeeded after the fault"; exit 1; }
  echo "run $run: $gap ms"
  echo "$gap" >>"$work/gaps"
done
echo "median: $(sort -n "$work/gaps" | sed -n "$(((runs + 1) / 2))p") ms"
