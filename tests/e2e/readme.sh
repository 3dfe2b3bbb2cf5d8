#!/usr/bin/env bash
# Runs the README's cluster, harness and comparison as they are printed, and shows the seconds until each has
# ended. It works in the checkout, as a reader does, and needs ports 7101 to 7103. It also runs on macOS.
set -euo pipefail
cd "$(dirname "$0")/../.."
for made in dev-data bench-report; do
  [ ! -e "$made" ] || { echo "error: $made is left from an earlier run: move it away" >&2 && exit 1; }
done

# printed TEXT: prints the first command of the README that begins with this text.
printed() { sed 's/^\$ //' README.md | grep -m1 "^$1"; }

log=$(mktemp)
bash -c "exec $(printed 'cargo run')" >"$log" 2>&1 &
dev=$!
trap 'kill "$dev" 2>/dev/null || true' EXIT
until grep -q 'The cluster is ready' "$log"; do
  kill -0 "$dev" 2>/dev/null || { cat "$log" >&2 && exit 1; }
  sleep 1
done
eval "$(printed 'export PATH')"
eval "$(printed 'curl -sS -X PUT')"
[ "$(eval "$(printed 'tetrarch kv get')")" = hello ]
echo "RESULT: $SECONDS s: the cluster runs"

eval "$(printed 'cargo build --workspace')"
eval "$(printed 'tetrarch-jepsen test')"
test -s store/latest/index.html
echo "RESULT: $SECONDS s: store/latest/index.html"

eval "$(printed 'tetrarch bench compare')"
test -s bench-report/report.html
echo "RESULT: $SECONDS s: bench-report/report.html"
