#!/usr/bin/env bash
# Fetches the test suites of programs that use etcd, and runs them against one Tetrarch node.
#
#   tests/etcd/suites.sh TETRARCH [SUITE...]    all suites, or these
#
#   etcd3gw, tooz, aetcd, etcd3   Python's clients, from PyPI; they need python3 (3.11) with venv, and etcdctl 3.5
#   kubernetes                    the storage tests of k8s.io/apiserver, with Go, from Debian sid; it needs apt-get and
#                                 Debian's keyring, and installs nothing
#
# A suite passes if exactly the tests that are named below fail, and enough others pass. Downloads are kept in
# ~/.cache/tetrarch/etcd-suites. The suites delete all keys at localhost:2379, so each runs with its node in a network
# namespace of its own. That needs `unshare`, `ip`, and root or user namespaces.
# shellcheck disable=SC2317 # The functions are called by their names.
set -euo pipefail

readonly SUITES=(etcd3gw tooz aetcd etcd3 kubernetes)
script=$(realpath "$0")
cache=${XDG_CACHE_HOME:-$HOME/.cache}/tetrarch/etcd-suites

fail() {
  echo "FAILED: $*" >&2
  exit 1
}

# need PROGRAM SOURCE
need() { command -v "$1" >/dev/null || fail "$1 is not in PATH: $2"; }

# Each fetch_SUITE fills the current directory. Each run_SUITE runs there, and has an empty directory in $dir.

# python_packages PACKAGE...
python_packages() {
  python3 -m venv venv
  venv/bin/pip install --quiet 'pytest==9.*' "$@"
}

# python_source NAME VERSION: unpacks a package whose wheel has no tests.
python_source() {
  venv/bin/pip download --quiet --no-deps --no-binary "$1" "$1==$2"
  mkdir source
  tar -xzf "$1-$2.tar.gz" -C source --strip-components 1 --no-same-owner
}

fetch_etcd3gw() { python_packages etcd3gw==2.8.0 oslotest testscenarios testtools; }

fetch_tooz() { python_packages tooz==9.2.0 etcd3gw==2.8.0 fixtures testtools pymemcache redis sysv_ipc; }

fetch_aetcd() {
  python_packages aetcd==1.0.0 pytest-asyncio pytest-cov pytest-mock
  python_source aetcd 1.0.0
}

fetch_etcd3() {
  python_packages grpcio 'protobuf<3.21' six tenacity==6.1.0 hypothesis mock
  python_source etcd3 0.12.0
  # Each example starts etcdctl, and today's Hypothesis refuses the suite's use of fixtures.
  sed -i -e 's/^from hypothesis import /&HealthCheck, /' \
    -e '/^settings.register_profile/s/)$/, max_examples=5, suppress_health_check=list(HealthCheck))/' \
    source/tests/test_etcd3.py
}

fetch_kubernetes() {
  need apt-get "this suite comes from Debian's packages"
  mkdir -p apt/lists/partial apt/archives/partial
  : >apt/status
  echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org/debian sid main" >apt/sid.list
  local apt=(apt-get -qq -o "Dir::Etc::SourceList=$PWD/apt/sid.list" -o Dir::Etc::SourceParts=/dev/null
    -o "Dir::State::Lists=$PWD/apt/lists" -o "Dir::State::status=$PWD/apt/status" -o "Dir::Cache=$PWD/apt")
  "${apt[@]}" update
  "${apt[@]}" install --yes --download-only --no-install-recommends golang-k8s-apiserver-dev golang-go
  local package
  for package in apt/archives/golang*.deb; do dpkg-deb -x "$package" files; done
  dpkg-deb --show apt/archives/golang-k8s-apiserver-dev_*.deb

  local gocode=$PWD/files/usr/share/gocode go=("$PWD"/files/usr/lib/go-1.*/bin/go)
  local embed=$gocode/src/go.etcd.io/etcd/server/v3/embed server=$gocode/src/k8s.io/apiserver/pkg/storage/etcd3/testserver
  rm -rf "$embed" "$server"
  mkdir -p "$embed" "$server"
  cp "${script%/*}/storage/embed.go" "$embed"
  cp "${script%/*}/storage/testserver.go" "$server"
  # Without optimization, the build is much faster.
  env -u GOROOT GO111MODULE=off GOTOOLCHAIN=local CGO_ENABLED=0 GOPATH="$gocode" GOCACHE="$PWD/files/cache" \
    "${go[0]}" test -c -vet=off -gcflags='all=-N -l' -ldflags='-s -w' -o storage.test k8s.io/apiserver/pkg/storage/etcd3
  rm -rf apt files
}

start_node() {
  "$binary" dev --nodes 1 --data-dir "$dir/data" --base-port 7101 --etcd 2379 --json >"$dir/ready" 2>"$dir/dev.log" &
  node=$!
  local deadline=$((SECONDS + 60))
  until [ -s "$dir/ready" ]; do
    if ! kill -0 "$node" || [ "$SECONDS" -ge "$deadline" ]; then fail "the node did not start: $(cat "$dir/dev.log")"; fi
    sleep 0.1
  done
}

stop_node() {
  [ -z "${node-}" ] || { kill "$node" && wait "$node"; } || true
  node=
}

# run_pytest ARGUMENT...: writes the names of the tests to $dir/passed and $dir/failed.
run_pytest() {
  local python=$PWD/venv/bin/python status=0
  start_node
  [ ! -d source ] || cd source
  timeout 900 "$python" -m pytest -p no:cacheprovider -q -rpfE --tb=short "$@" >"$dir/output" 2>&1 || status=$?
  [ "$status" -le 1 ] || fail "pytest ended with status $status"
  sed -nE 's/^PASSED [^ ]*::([^ ]*).*/\1/p' "$dir/output" >"$dir/passed"
  sed -nE 's/^(FAILED|ERROR) [^ ]*::([^ ]*).*/\2/p' "$dir/output" >"$dir/failed"
}

# expect PASSES [FAILING_TEST...]: a suite that skips its tests for lack of a server must not pass.
expect() {
  local passed
  passed=$(wc -l <"$dir/passed")
  echo "$suite: $passed passed, $(sort -u "$dir/failed" | wc -l) failed, $(($# - 1)) expected to fail"
  diff <(printf '%s\n' "${@:2}" | sed '/^$/d' | sort) <(sort -u "$dir/failed") ||
    fail "$suite: tests with '<' should have failed, and those with '>' should not"
  [ "$passed" -ge "$1" ] || fail "$suite: at least $1 tests should have passed"
}

run_etcd3gw() {
  run_pytest --pyargs etcd3gw.tests.test_etcd3gw
  expect 23
}

run_tooz() {
  # `bad_host` does not use the store.
  TOOZ_TEST_URL=etcd3+http://127.0.0.1:2379 run_pytest --pyargs tooz.tests.test_coordination -k 'not bad_host'
  expect 65
}

# Tetrarch does not serve these calls: raising alarms, Hash and Snapshot.
readonly UNSERVED=(test_create_alarm_all_members test_create_alarm_specific_member test_list_alarms test_disarm_alarm
  test_hash test_snapshot)

run_aetcd() {
  # The test that is left out suspends processes that it finds by name.
  run_pytest --asyncio-mode=auto tests/integration -k 'not serializable'
  # `test_auth` creates a user.
  expect 54 "${UNSERVED[@]}" test_auth
}

run_etcd3() {
  # The two tests that are left out suspend processes that they find by name.
  TEST_ETCD_VERSION=v3.5 run_pytest tests -k 'not serializable'
  # The last two fail on etcd too: one wants three members with certain names, and one has a bad import.
  expect 72 "${UNSERVED[@]}" test_member_list test_user_pwd_auth
}

run_kubernetes() {
  # Each test starts a node of its own, from a copy of this one, which has the namespace.
  start_node
  stop_node
  local status=0
  # shellcheck disable=SC2016 # The shell of each test expands them.
  BINARY=$binary TEMPLATE=$dir/data/node-1 LOG=$dir/node.log STORE_URL=http://127.0.0.1:2379 STORE_COMMAND='
    cp -a "$TEMPLATE" "$DIR/node" && exec "$BINARY" serve --node 1 --data-dir "$DIR/node" --listen 127.0.0.1:7101 \
      --founders 1=127.0.0.1:7101 --etcd-listen etcd=127.0.0.1:2379 --etcd-progress-every "$PROGRESS" 2>>"$LOG"' \
    ./storage.test -test.v -test.timeout 15m >"$dir/output" 2>&1 || status=$?
  sed -nE 's/^--- PASS: ([^ ]*).*/\1/p' "$dir/output" >"$dir/passed"
  sed -nE 's/^--- FAIL: ([^ ]*).*/\1/p' "$dir/output" >"$dir/failed"
  expect 74
  [ "$status" = 0 ] || fail "the storage tests ended with status $status"
}

clean_up() {
  local status=$?
  stop_node
  if [ "$status" = 0 ]; then rm -rf "$dir"; else echo "output, logs and data are in $dir" >&2; fi
}

# The script calls itself for the two steps of a suite, so that a failure ends only that step.
case ${1-} in
--fetch)
  rm -rf "${cache:?}/${2:?}"
  mkdir -p "$cache/$2"
  cd "$cache/$2"
  "fetch_$2"
  touch fetched
  exit
  ;;
--run)
  suite=$2 binary=$3 dir=$(mktemp -d)
  trap clean_up EXIT
  trap 'exit 1' INT TERM
  ip link set lo up
  # These settings are meant for other servers.
  unset "${!ETCDCTL_@}" "${!TOOZ_TEST_@}" {TEST,PYTHON}_ETCD_HTTP_URL {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY
  cd "$cache/$suite"
  "run_$suite"
  exit
  ;;
esac

usage() {
  sed -n '2,12s/^# \{0,1\}//p' "$script" >&2
  exit 2
}

[ $# -gt 0 ] || usage
binary=$(command -v "$1") || fail "$1 is not a program: 'cargo build --release' builds target/release/tetrarch"
binary=$(realpath "$binary")
shift
[ $# -gt 0 ] || set -- "${SUITES[@]}"
for suite in "$@"; do
  [[ " ${SUITES[*]} " = *" $suite "* ]] || usage
  [[ $suite != aetcd && $suite != etcd3 ]] ||
    need etcdctl "'apt-get install etcd-client', or a release from github.com/etcd-io/etcd"
done
need ip "'apt-get install iproute2'"
need unshare "'apt-get install util-linux'"
isolated=(unshare --net)
[ "$(id -u)" = 0 ] || isolated+=(--map-root-user)

failed=()
for suite in "$@"; do
  { [ -e "$cache/$suite/fetched" ] || "$script" --fetch "$suite"; } &&
    "${isolated[@]}" "$script" --run "$suite" "$binary" || failed+=("$suite")
done
[ ${#failed[@]} = 0 ] || fail "${failed[*]}"
echo ok
