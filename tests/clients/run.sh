#!/usr/bin/env bash
# Generates a Python and a TypeScript client from /openapi.json of a running node, checks their types, and uses
# each with a token. It installs the generators, in the versions of requirements.txt and package-lock.json.
#
#   tests/clients/run.sh TETRARCH    needs curl, Python 3.11 and Node.js 26 or newer; the node listens at $PORT (7351)
set -euo pipefail
[ $# = 1 ] || { sed -n '2,5s/^# \{0,1\}//p' "$0" >&2; exit 2; }
binary=$(realpath "$1")
here=$(realpath "$(dirname "$0")")
examples=$here/../../docs/examples/generated
for program in "$binary" curl python3 node npm; do
  command -v "$program" >/dev/null || { echo "$program is not a program; this test needs it" >&2; exit 1; }
done

# The generators stay between runs.
tools=${XDG_CACHE_HOME:-$HOME/.cache}/tetrarch/generators-$(cat "$here"/{requirements.txt,package-lock.json} | cksum | tr ' ' -)
if [ ! -e "$tools/complete" ]; then
  python3 -m venv "$tools"
  "$tools/bin/pip" install --quiet --disable-pip-version-check -r "$here/requirements.txt"
  cp "$here"/package{,-lock}.json "$tools"
  (cd "$tools" && npm ci --ignore-scripts --no-audit --no-fund)
  touch "$tools/complete"
fi
PATH=$tools/bin:$tools/node_modules/.bin:$PATH

directory=$(mktemp -d)
cd "$directory"
address=127.0.0.1:${PORT:-7351}
TETRARCH_ADMIN_TOKEN=$(python3 -c 'import secrets; print(secrets.token_hex(32))')
(umask 077 && echo "$TETRARCH_ADMIN_TOKEN" >admin.token)
"$binary" serve --data-dir data --listen "$address" --admin-token-file admin.token >node.log 2>&1 &
node=$!
trap 'kill "$node" || true; wait "$node" || true; rm -rf "$directory"' EXIT
export TETRARCH_ADMIN_TOKEN TETRARCH_URL=http://$address TETRARCH_TOKEN=of-the-user-$TETRARCH_ADMIN_TOKEN
export no_proxy=127.0.0.1 PYTHONDONTWRITEBYTECODE=1

# as_admin METHOD PATH BODY: repeats a request until the node takes it.
as_admin() {
  curl --fail --silent --retry 60 --retry-delay 1 --retry-all-errors --output /dev/null --request "$1" --data "$3" \
    --header "Authorization: Bearer $TETRARCH_ADMIN_TOKEN" "$TETRARCH_URL$2" || { cat node.log; exit 1; }
}
as_admin PUT /v1/auth/roles/g '{"rules":[{"namespace":"default","prefix":"g","rights":["read","write","delete","watch","lock"]}]}'
as_admin PUT /v1/auth/users/g '{"roles":["g"]}'
as_admin POST /v1/auth/tokens "{\"user\":\"g\",\"token\":\"$TETRARCH_TOKEN\"}"
cp "$examples"/* "$here"/use_client.{py,ts} "$here/package.json" .

# prints TEXT COMMAND...: fails unless a command prints this text.
prints() {
  local output
  output=$("${@:2}")
  [ "$output" = "$1" ] || { echo "${*:2} has printed $output, not $1" >&2; exit 1; }
}

echo "Python"
# A warning means that a request or a response is left out.
openapi-python-client generate --url "$TETRARCH_URL/openapi.json" --config python.yaml --meta none --fail-on-warning
python3 use_client.py
prints hello python3 hello.py
mypy --strict --follow-imports silent use_client.py hello.py

echo "TypeScript"
ln -s "$tools/node_modules" .
openapi-typescript "$TETRARCH_URL/openapi.json" --output tetrarch-api.ts
tsc --strict --module nodenext --target esnext --skipLibCheck --noEmit use_client.ts hello.ts
node use_client.ts
prints hi node hello.ts
