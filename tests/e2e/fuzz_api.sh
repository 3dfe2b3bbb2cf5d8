#!/usr/bin/env bash
# Lets schemathesis (PyPI) read /openapi.json of a real three-node cluster and try to break it: no answer
# that the document does not know, no 5xx. Seconds as the first argument (default 120), a seed as the
# second; the seed of a run is printed, so that a failure can be replayed.
#
# Left out: the requests that change the members, since nodes that do not exist would be let in and removed
# ones stop; and the request that requires tokens, after which all others get 401. KEEP=1 keeps the nodes' logs.
set -euo pipefail
cd "$(dirname "$0")/../.."
seconds=${1:-120}
seed=${2:-$RANDOM}
port=${PORT:-7301}
. tests/kit/cluster.sh

if ! command -v schemathesis >/dev/null; then
  echo "installing schemathesis into a virtual environment"
  python3 -m venv "$work/venv"
  "$work/venv/bin/pip" install --quiet 'schemathesis==4.32.5'
  PATH="$work/venv/bin:$PATH"
fi

start_cluster 3

echo "seed $seed; replay: tests/e2e/fuzz_api.sh $seconds $seed"
export SCHEMATHESIS_HOOKS="$PWD/tests/e2e/fuzz_hooks.py" PYTHONDONTWRITEBYTECODE=1
# One worker: several at once trip over each other in Python's own compiler (3.11).
# It keeps notes where it runs, which would make a run differ from its replay.
cd "$work"
schemathesis run "http://127.0.0.1:$port/openapi.json" \
  --url "http://127.0.0.1:$port" --seed "$seed" --max-time "$seconds" --workers 1 \
  --exclude-path-regex '^/v1/(cluster/(nodes|replace|remove)|auth/require)$' \
  --checks not_a_server_error,status_code_conformance,content_type_conformance,response_schema_conformance \
  --suppress-health-check all --continue-on-failure --request-timeout 20

curl -fs "http://127.0.0.1:$port/readyz" >/dev/null || { echo "the node did not survive"; exit 1; }
if grep -rI panicked "$work/dev.log" "$work/data"; then echo "a node panicked"; exit 1; fi
echo "no 5xx, no undocumented answer, all nodes alive"
