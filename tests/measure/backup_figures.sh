#!/usr/bin/env bash
# Fills a cluster of three nodes with keys of 100 bytes (a million by default), then backs it up twice,
# verifies the backup and restores it into a new cluster. Prints the time and the peak memory of each
# command and of the largest node, and compares the counts.
#
#   tests/measure/backup_figures.sh [KEYS]        needs GNU time; uses the ports from PORT (7401) on
set -euo pipefail
cd "$(dirname "$0")/../.."
keys=${1:-1000000}
[[ $keys =~ ^[1-9][0-9]*$ ]] || { echo "KEYS must be a positive number" >&2; exit 2; }
[ -x /usr/bin/time ] || { echo "/usr/bin/time is missing: Debian has it in the package time" >&2; exit 2; }
port=${PORT:-7401}
. tests/kit/cluster.sh
url=$(at 1)
nodes=()

# start NAME: starts a new cluster, and waits until it is ready.
start() {
  local node founders=1=127.0.0.1:$port,2=127.0.0.1:$((port + 1)),3=127.0.0.1:$((port + 2))
  for node in 1 2 3; do
    "$binary" serve --node "$node" --data-dir "$work/$1/$node" --listen "127.0.0.1:$((port + node - 1))" \
      --founders "$founders" >"$work/$1-$node.log" 2>&1 &
    nodes+=($!)
  done
  for node in 1 2 3; do await_ready "$node"; done
}

# stop NAME: stops the cluster, and removes its data.
stop() {
  kill "${nodes[@]}"
  wait "${nodes[@]}" || true
  nodes=()
  rm -rf "${work:?}/$1"
}

# measure TITLE COMMAND...: runs a command, and prints its time and the peaks of resident memory meanwhile.
measure() {
  local title=$1 pid seconds kib peak node=0
  shift
  # This sets the peak of a process to its present size.
  for pid in "${nodes[@]}"; do echo 5 >"/proc/$pid/clear_refs"; done
  /usr/bin/time -o "$work/time" -f '%e %M' "$@" >"$work/output" 2>&1 || { cat "$work/output"; exit 1; }
  read -r seconds kib <"$work/time"
  for pid in "${nodes[@]}"; do
    peak=$(awk '$1 == "VmHWM:" { print int($2 / 1024) }' "/proc/$pid/status")
    node=$((peak > node ? peak : node))
  done
  printf '%-14s %8s s   command %5d MiB   largest node %5d MiB\n' "$title" "$seconds" $((kib / 1024)) "$node"
}

# fill NODE: writes every third key by one request to a node. Each value is half random, so that the backup
# compresses as that of real data does.
fill() {
  awk -v n="$keys" -v first="$1" 'BEGIN {
    srand(first + 1); text = sprintf("%52s", ""); gsub(/ /, "v", text)
    for (i = first; i < n; i += 3)
      printf "{\"put\":\"key-%09d\",\"value\":\"%s%012.0f%012.0f%012.0f%012.0f\"}\n",
        i, text, rand() * 1e11, rand() * 1e11, rand() * 1e11, rand() * 1e11
  }' | curl -fsS -T - -X POST -H 'Content-Type: application/x-ndjson' -H 'Expect:' \
    "http://127.0.0.1:$((port + $1))/v1/ns/figures/batch" | tail -1 >"$work/fill-$1"
}

# expect_count WHEN: fails unless the namespace has all keys.
expect_count() {
  local count
  count=$("$binary" kv count --ns figures --timeout 10m --endpoint "$url")
  [ "$count" = "$keys" ] || { echo "wrong: $count keys $1 instead of $keys"; cat "$work"/fill-*; exit 1; }
  echo "$count keys $1"
}

start old
"$binary" ns create figures --endpoint "$url" >/dev/null
SECONDS=0
fills=()
for node in 0 1 2; do
  fill "$node" &
  fills+=($!)
done
for pid in "${fills[@]}"; do wait "$pid"; done
expect_count "after $SECONDS s of writing"

measure "create" "$binary" backup create --endpoint "$url" "$work/backups"
echo "the backup has $(du -sm "$work/backups" | cut -f1) MiB"
measure "second create" "$binary" backup create --endpoint "$url" "$work/backups"
echo "both backups have $(du -sm "$work/backups" | cut -f1) MiB"
stop old
measure "verify" "$binary" backup verify "$work/backups"
start new
measure "restore" "$binary" backup restore --endpoint "$url" "$work/backups"
expect_count "after the restore"
