#!/usr/bin/env bash
# What eventual namespaces cost beside their values: memory and disk per key, bytes between nodes per
# write by topology, and how fast a node that was away catches up. Real processes on this machine, fsync
# on.
#   tests/measure/eventual_figures.sh [keys [writes]]
# `keys`: of each namespace whose memory and disk are measured; `writes`: missed by the node that was away.
# It begins with the CPU for large keys and after deletions; ONLY_CPU=1 ends after that.
# Fails if a request, or the convergence of a namespace, takes more than LIMIT seconds (600).
set -euo pipefail
cd "$(dirname "$0")/../.."
keys=${1:-200000}
writes=${2:-1000000}
port=${PORT:-7501}
limit=${LIMIT:-600}
. tests/kit/cluster.sh
trap 'resume; clean_up' EXIT

curl() { command curl --max-time "$limit" "$@"; }
rss() { awk '$1 == "VmRSS:" { print $2 * 1024 }' "/proc/$(pid_of "$1")/status"; }
disk() { du -sb "$work/data/node-$1" 2>/dev/null | cut -f1; }
since() { awk -v a="$1" -v b="$(date +%s.%N)" 'BEGIN { printf "%.1f", b - a }'; }
metric() { curl -fs "$(at "$1")/metrics" | awk -v m="$2" 'index($1, m) == 1 { s += $2 } END { printf "%.0f", s }'; }
resume() { # A paused node would not end.
  [ -z "${pid:-}" ] || kill -CONT "$pid" 2>/dev/null || true
  pid=
}
make() { # name, type, more of the JSON
  curl -fs -o /dev/null -d "{\"name\":\"$1\",\"mode\":\"eventual\",\"type\":\"$2\"${3:-}}" "$(at 1)/v1/namespaces"
}
converged() { # namespace; whether all nodes have the same
  curl -fs "$(at 1)/v1/ns/$1/convergence" | grep -v '"reachable":false' | grep -q '"state":"converged"'
}
settle() { # namespace
  local deadline=$((SECONDS + limit))
  until converged "$1"; do
    [ "$SECONDS" -lt "$deadline" ] || { echo "$1 has not converged within $limit s" >&2; exit 1; }
    sleep 0.2
  done
}
puts() { # from, to: NDJSON with values of 128 bytes
  awk -v a="$1" -v n="$2" 'BEGIN { v = sprintf("%128s", ""); gsub(/ /, "v", v); for (i = a; i < n; i++) printf "{\"put\":\"key-%08d\",\"value\":\"%s\"}\n", i, v }'
}
load() { # namespace, from, to
  puts "$2" "$3" | curl -fs -o /dev/null -T - -X POST -H 'Content-Type: application/x-ndjson' -H 'Expect:' "$(at 1)/v1/ns/$1/batch"
}

cpu() { # microseconds that the nodes have used
  for i in 1 2 3; do cat "/proc/$(pid_of "$i")/stat"; done |
    awk -v hz="$(getconf CLK_TCK)" '{ s += $14 + $15 } END { printf "%.0f", s * 1e6 / hz }'
}
batch() { # namespace; lines from the input
  curl -fs -T - -X POST -H 'Content-Type: application/x-ndjson' -H 'Expect:' -H 'Prefer: return=minimal' \
    -H 'Request-Timeout: 60s' "$(at 1)/v1/ns/$1/batch" | tail -1 | grep -q '"failed":0'
}
additions() { # type, from, to, names a line: the members of patches
  awk -v t="$1" -v a="$2" -v b="$3" -v n="$4" 'BEGIN { for (; a < b; a += n) {
    printf (t == "set" ? "\"set_add\":[" : "\"fields\":{")
    for (i = a; i < a + n; i++) printf "%s\"%d\"%s", (i > a ? "," : ""), i, (t == "set" ? "" : ":{\"put\":1}")
    print (t == "set" ? "]" : "}") } }'
}
as_batch() { sed "s/.*/{\"patch\":\"$2\",&}/" | batch "$1"; } # namespace, key; members from the input
as_requests() { # the same
  sed "s|.*|next\nfail\nurl $(at 1)/v1/ns/$1/keys/$2\nrequest PATCH\nheader Prefer:return=minimal\nheader Content-Type:application/kv-op+json\ndata {&}|" |
    tail -n +2 | curl -s --fail-early -K - >/dev/null
}
first_keys() { seq "$1" | sed "s|.*|url $(at 1)/v1/ns/queue/keys?limit=1|" | curl -fs --fail-early -K - >/dev/null; }
cost() { # label, operations, command
  local before
  before=$(cpu)
  "${@:3}"
  printf '%-52s %8d\n' "$1" $((($(cpu) - before) / $2))
}

patches=${PATCHES:-1500}
scans=$((4 * patches))
echo "== CPU of 3 nodes an operation, in microseconds; patches with Prefer: return=minimal"
start_cluster 3
for type in set map; do
  make "$type" "$type"
  additions "$type" 0 10 10 | as_batch "$type" 10
  additions "$type" 0 90000 10000 | as_batch "$type" 90000
  settle "$type"
  from=90000
  for how in requests batch; do
    # The small key gets one name again and again, so that it stays small.
    seq "$patches" | sed "s/.*/$(additions "$type" 0 1 1)/" |
      cost "add to a $type of 10, $how" "$patches" "as_$how" "$type" 10
    additions "$type" "$from" $((from + patches)) 1 |
      cost "add to a $type of 90,000, $how" "$patches" "as_$how" "$type" 90000
    from=$((from + patches))
  done
done
make queue lww
load queue 0 31000
settle queue
cost "first key" "$scans" first_keys "$scans"
pid=$(pid_of 3)
kill -STOP "$pid"
seq -f '{"delete":"key-%08g"}' 0 29999 | batch queue
cost "first key after 30,000 deletions, a node away" "$scans" first_keys "$scans"
resume
for _ in $(seq "$limit"); do [ "$(metric 1 tetrarch_eventual_open_removals)" != 0 ] || break; sleep 1; done
settle queue
cost "first key after 30,000 deletions" "$scans" first_keys "$scans"
stop_cluster
[ -z "${ONLY_CPU:-}" ] || exit 0

echo "== memory and disk a key, 3 nodes, $keys keys of 12 bytes with values of 128, at node 2"
printf '%-8s %18s %18s\n' type 'memory in all, B' 'disk beyond, B'
for type in lww mv; do
  start_cluster 3
  make figures "$type"
  before=$(rss 2); was=$(disk 2)
  load figures 0 "$keys"
  settle figures
  after=$(rss 2); is=$(disk 2)
  awk -v t="$type" -v m="$((after - before))" -v d="$((is - was))" -v k="$keys" \
    'BEGIN { printf "%-8s %18.0f %18.0f\n", t, m / k, d / k - 140 }'
  stop_cluster
done

echo "== bytes between nodes a write of 140 bytes, all nodes together, 5 nodes, 20,000 writes at node 1"
printf '%-8s %12s %12s %14s\n' topology 'a write' 'vectors/s' "seconds to all"
start_cluster 5
for shape in mesh ring hub; do
  case $shape in hub) json=',"topology":{"hub":1}' ;; *) json=",\"topology\":\"$shape\"" ;; esac
  make "by-$shape" lww "$json"
  settle "by-$shape"
  sum() { total=0; for i in 1 2 3 4 5; do total=$((total + $(metric "$i" "tetrarch_convergence_bytes_sent_total{kind=\"$1\""))); done; echo "$total"; }
  ops=$(sum ops); vectors=$(sum vectors); begun=$(date +%s.%N)
  load "by-$shape" 0 20000
  settle "by-$shape"
  took=$(since "$begun")
  awk -v s="$shape" -v o="$(($(sum ops) - ops))" -v v="$(($(sum vectors) - vectors))" -v t="$took" \
    'BEGIN { printf "%-8s %12.0f %12.0f %14s\n", s, o / 20000, v / t, t }'
done
stop_cluster

for log in "" 1048576; do
  echo "== catching up after an absence of $writes writes, 3 nodes, log of ${log:-the default number of} KiB"
  TETRARCH_EVENTUAL_LOG_KIB=${log:-65536} start_cluster 3
  make missed lww
  load missed 0 1000
  settle missed
  # dev starts again what dies: a stopped process is an absence that lasts as long as we like.
  pid=$(pid_of 3)
  kill -STOP "$pid"
  begun=$(date +%s.%N)
  load missed 0 "$writes"
  echo "  written at node 1 in $(since "$begun") s"
  resume
  begun=$(date +%s.%N)
  settle missed
  took=$(since "$begun")
  awk -v t="$took" -v w="$writes" 'BEGIN { printf "  caught up in %s s: %.0f writes a second\n", t, w / t }'
  echo "  state syncs: $(metric 3 tetrarch_convergence_state_syncs_total)"
  stop_cluster
done
