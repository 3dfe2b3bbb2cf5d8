#!/usr/bin/env bash
# Uses a cluster of three nodes with etcd's own command line, and so through gRPC.
#
#   tests/etcd/etcdctl.sh TETRARCH
#
# Needs etcdctl 3.5 in PATH. Listens on 127.0.0.1, at 13 ports from TETRARCH_TEST_PORT (24400).
# shellcheck disable=SC2317 # The loop at the end calls the functions.
set -euo pipefail

fail() {
  echo "FAILED: $*" >&2
  exit 1
}

[ $# = 1 ] || { echo "usage: $0 TETRARCH" >&2; exit 2; }
command -v "$1" >/dev/null || fail "$1 is not a program: 'cargo build --release' builds target/release/tetrarch"
command -v etcdctl >/dev/null || fail "etcdctl is not in PATH: 'apt-get install etcd-client', or a release from github.com/etcd-io/etcd"

port=${TETRARCH_TEST_PORT:-24400}
dir=$(mktemp -d)
# Other settings of etcdctl in the environment are meant for another server.
unset "${!ETCDCTL_@}"
export ETCDCTL_ENDPOINTS=127.0.0.1:$port,127.0.0.1:$((port + 1)),127.0.0.1:$((port + 2)) ETCDCTL_COMMAND_TIMEOUT=30s

clean_up() {
  local status=$? job
  for job in $(jobs -p); do kill "$job" 2>/dev/null || true; done
  wait
  if [ "$status" = 0 ]; then rm -rf "$dir"; else echo "logs and data are in $dir" >&2; fi
}
trap clean_up EXIT
trap 'exit 1' INT TERM

# words COMMAND...: prints the output of a command on one line.
words() { "$@" | tr -s '\n' ' ' | sed 's/ $//'; }

# prints EXPECTED COMMAND...
prints() {
  local got
  got=$(words "${@:2}") || fail "${*:2}: status $?"
  [ "$got" = "$1" ] || fail "${*:2}: expected '$1', got '$got'"
}

# soon_prints EXPECTED COMMAND...: as `prints`, but the command has 60 seconds to come true.
soon_prints() {
  local deadline=$((SECONDS + 60))
  until [ "$(words "${@:2}")" = "$1" ] || [ "$SECONDS" -ge "$deadline" ]; do sleep 0.1; done
  prints "$@"
}

# refuses MESSAGE ARGUMENT...: etcdctl fails with this message.
refuses() {
  local got
  if got=$(etcdctl "${@:2}" 2>&1); then fail "etcdctl ${*:2}: succeeded with '$got'"; fi
  [[ $got = *"$1"* ]] || fail "etcdctl ${*:2}: expected '$1', got '$got'"
}

# field NAME ARGUMENT...: prints a field of the response.
field() { etcdctl "${@:2}" --write-out=fields | sed -n "s/^\"$1\" : //p"; }
lines() { wc -l <"$1"; }
new_lease() { etcdctl lease grant "$1" | cut -d' ' -f2; }

# stop PID: interrupts an etcdctl, which then gives up what it holds.
stop() {
  kill "$1"
  wait "$1" || true
}

check_endpoints() {
  etcdctl endpoint health --cluster >"$dir/health" 2>&1 || fail "endpoint health: $(cat "$dir/health")"
  prints 3 grep -c 'is healthy' "$dir/health"
  etcdctl member list >"$dir/members"
  prints 3 grep -c ', started, ' "$dir/members"
  etcdctl endpoint status >"$dir/status"
  prints 1 grep -c ', true, false, ' "$dir/status"
}

check_put_and_get() {
  local first
  first=$(field Revision put fruit/a apple)
  prints OK etcdctl put fruit/b banana
  prints "OK fruit/a apple" etcdctl put fruit/a apricot --prev-kv
  prints "fruit/a apricot fruit/b banana" etcdctl get fruit/ --prefix
  prints fruit/b etcdctl get fruit/ --prefix --keys-only --order=DESCEND --limit=1
  prints 2 field Count get fruit/ --prefix --limit=1
  prints "fruit/a apple" etcdctl get fruit/ --prefix --rev="$first"
  prints 2 etcdctl del fruit/ --prefix
  prints "" etcdctl get fruit/a
  prints "compacted revision $((first + 1))" etcdctl compaction $((first + 1))
  refuses "required revision has been compacted" get fruit/a --rev="$first"
  refuses "required revision is a future revision" get fruit/a --rev=$((first + 100))
}

check_txn() {
  local claim=$'create("owner") = "0"\n\nput owner me\nput since now\n\nget owner\n\n'
  prints "SUCCESS OK OK" etcdctl txn <<<"$claim"
  prints "FAILURE owner me" etcdctl txn <<<"$claim"
  prints "$(field ModRevision get owner)" field ModRevision get since
  refuses "duplicate key given in txn request" txn <<<$'\nput twice 1\nput twice 2\n\n\n'
}

check_watch() {
  local from watcher
  from=$(field Revision put news/1 past)
  etcdctl watch news/ --prefix --prev-kv --rev="$from" >"$dir/events" &
  watcher=$!
  soon_prints "PUT news/1 past" cat "$dir/events"
  prints OK etcdctl put other ignored
  prints OK etcdctl put news/1 live
  prints 1 etcdctl del news/1
  soon_prints "PUT news/1 past PUT news/1 past news/1 live DELETE news/1 live news/1" cat "$dir/events"
  stop "$watcher"
}

check_lease() {
  local long renewed short keeper
  long=$(new_lease 600)
  prints OK etcdctl put held 1 --lease="$long"
  [[ $(etcdctl lease timetolive "$long" --keys) = *"TTL(600s)"*"keys([held])" ]] || fail "lease timetolive lacks the key"
  prints "found 1 leases $long" etcdctl lease list
  prints "lease $long revoked" etcdctl lease revoke "$long"
  prints "" etcdctl get held
  refuses "requested lease not found" put held 1 --lease="$long"

  # Without renewals, the first of these leases would expire two seconds before the second.
  renewed=$(new_lease 5)
  etcdctl lease keep-alive "$renewed" >/dev/null &
  keeper=$!
  short=$(new_lease 7)
  prints OK etcdctl put session/renewed 1 --lease="$renewed"
  prints OK etcdctl put session/short 1 --lease="$short"
  soon_prints session/renewed etcdctl get session/ --prefix --keys-only
  stop "$keeper"
  soon_prints "" etcdctl get session/ --prefix
}

check_lock() {
  local holder waiter
  etcdctl lock mutex >"$dir/holder" &
  holder=$!
  soon_prints 1 grep -c ^mutex/ "$dir/holder"
  etcdctl lock mutex touch "$dir/entered" &
  waiter=$!
  soon_prints 2 field Count get mutex/ --prefix
  sleep 1
  [ ! -e "$dir/entered" ] || fail "two clients held the lock"
  stop "$holder"
  soon_prints 0 field Count get mutex/ --prefix
  wait "$waiter" || fail "the second client of the lock failed"
  [ -e "$dir/entered" ] || fail "the second client never got the lock"
}

check_elect() {
  local observer first second
  etcdctl elect --listen office >"$dir/leaders" &
  observer=$!
  etcdctl elect office ann >"$dir/ann" &
  first=$!
  soon_prints ann sed -n 'n;p' "$dir/leaders"
  etcdctl elect office bob >"$dir/bob" &
  second=$!
  soon_prints 2 field Count get office/ --prefix
  sleep 1
  prints "" cat "$dir/bob"
  stop "$first"
  soon_prints bob sed -n 2p "$dir/bob"
  soon_prints "ann bob" sed -n 'n;p' "$dir/leaders"
  stop "$observer"
  stop "$second"
}

"$1" dev --data-dir "$dir/data" --base-port $((port + 10)) --etcd "$port" --json >"$dir/dev.json" 2>"$dir/dev.log" </dev/null &
soon_prints 1 lines "$dir/dev.json"
grep -q '"etcd"' "$dir/dev.json" || fail "the cluster did not start: $(cat "$dir/dev.json" "$dir/dev.log")"
words etcdctl version
echo
for name in endpoints put_and_get txn watch lease lock elect; do
  "check_$name"
  echo "ok $name"
done
