# shellcheck shell=bash
# The cluster of a shell script. Source it in the root of the repository, after setting `port`, that of node 1.
#
# It sets `binary` to TETRARCH_BINARY or to the release build, and `work` to a new directory. When the script ends, its
# background jobs are stopped and the directory is removed, unless KEEP is set.
# shellcheck disable=SC2154 # The script sets `port`.

binary=${TETRARCH_BINARY:-target/release/tetrarch}
[ -x "$binary" ] || cargo build --release --quiet
binary=$(realpath "$binary")
work=$(mktemp -d)

clean_up() {
  local job
  for job in $(jobs -p); do kill "$job" 2>/dev/null || true; done
  wait 2>/dev/null
  [ -n "${KEEP:-}" ] || rm -rf "$work"
}
trap clean_up EXIT

# at NODE: prints the URL of a node.
at() { echo "http://127.0.0.1:$((port + $1 - 1))"; }

# pid_of NODE: prints the process id of a node.
pid_of() { pgrep -f "serve .*--listen 127.0.0.1:$((port + $1 - 1))( |\$)" | head -1; }

# await_ready NODE: waits for two minutes at most. After that, it prints the logs and ends the script.
await_ready() {
  for _ in $(seq 600); do
    if curl -fs -o /dev/null "$(at "$1")/readyz"; then return; fi
    sleep 0.2
  done
  echo "node $1 is not ready" >&2
  tail "$work"/*.log >&2
  exit 1
}

# start_cluster NODES: starts `tetrarch dev` with empty directories in $work/data, and waits until each node is ready.
start_cluster() {
  local node
  rm -rf "$work/data"
  "$binary" dev --nodes "$1" --data-dir "$work/data" --base-port "$port" >"$work/dev.log" 2>&1 &
  dev=$!
  for node in $(seq "$1"); do await_ready "$node"; done
}

stop_cluster() {
  kill "$dev" 2>/dev/null || true
  wait "$dev" 2>/dev/null || true
}
