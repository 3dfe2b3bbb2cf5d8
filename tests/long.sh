#!/usr/bin/env bash
# Runs the long tests. They must pass before a release, and so must the parts `scale` and `release`.
#
#   tests/long.sh [PART...]                   these parts, or all but `scale` and `release`
#   tests/long.sh --resume [PART...]          continues the last run, although the source has changed
#   tests/long.sh --soak DURATION [PART...]   large sizes with new seeds; no step begins after 90m, 8h or 2d
#
# A run has a new seed, or TETRARCH_SEED. After a failure or an interruption, the same command continues the run
# with its seed and omits what has passed, unless the source has changed. target/long-tests has state and logs.
#
#   build       only the builds; each other part begins with those that it needs
#   harness     each workload of tetrarch-jepsen under each fault; the tests of the harness
#   sites       workloads under each fault with a delay between the nodes, also beside the last release
#   planted     the planted bugs, which simulation, unit tests and harness must find
#   processes   the long tests with real processes; churn; kills and power cuts; the page during outages; the clients
#   upgrades    the rolling upgrade from the last release, and its manual; the workloads under the nemesis `upgrade`
#   etcd        etcd's API: etcdctl, a comparison with etcd, Kubernetes and other applications while nodes die
#   scripts     anomalies, an import with a crash, and fuzzing of the API
#   simulation  the long tests of the simulation and of the model, and sweeps over seeds
#   unit        the long unit tests
#   scale       each limit at its maximum, and 9 GiB in 512 MiB of memory; needs 45 GiB in TMPDIR
#   release     rustdoc, crates built alone, the packages, other systems, generated clients, and measurements
# shellcheck disable=SC2317 # `step` and `spawn` call the functions.
set -uo pipefail
cd "$(dirname "$0")/.." || exit 1

readonly DEFAULT_PARTS=(harness sites planted processes upgrades etcd scripts simulation unit)
# The commit of release 0.6.0.
readonly LAST_RELEASE=5fe59d0d
readonly OPTIMIZED=$PWD/target/long
readonly SERVER=$OPTIMIZED/tetrarch HARNESS=$OPTIMIZED/tetrarch-jepsen

# Filters of nextest. The costly requests of MEMORY_TEST reach their deadline beside other tests.
readonly MEMORY_TEST='test(=resources::memory::a_node_of_1_gib_survives_64_of_each_costly_request)'
readonly HARNESS_TESTS='package(tetrarch-jepsen) & (binary(matrix) | test(/^cluster::/))'
readonly REAL_TIME_TESTS="($HARNESS_TESTS) | package(tetrarch-backup)"
# The unit tests that must fail with a planted bug.
declare -rA UNIT_DETECTORS=(
  [quiesce::]="quiet-lagging quiet-forgotten"
  [reshard::]="fence-unseals"
  [state::tests::with_log::]="increment-loses-deletions purged-before-sync"
  [transactions::tests::simulation]="participant-aborts forget-too-early commit-after-abort finish-takes-any-intent
    read-ignores-lock lock-checked-after-read compared-keys-unlocked"
)

usage() {
  sed -n '2,/^#   release/s/^# \{0,1\}//p' tests/long.sh >&2
  exit 2
}

parts=() resumes="" soak=""
while [ $# -gt 0 ]; do
  case $1 in
    --resume) resumes=yes ;;
    --soak)
      shift
      [[ ${1-} =~ ^([1-9][0-9]*)([smhd])$ ]] || usage
      declare -A seconds=([s]=1 [m]=60 [h]=3600 [d]=86400)
      soak=$((BASH_REMATCH[1] * ${seconds[${BASH_REMATCH[2]}]}))
      ;;
    *)
      [[ " build ${DEFAULT_PARTS[*]} scale release " = *" $1 "* ]] || usage
      parts+=("$1")
      ;;
  esac
  shift
done
[ "${#parts[@]}" -gt 0 ] || parts=("${DEFAULT_PARTS[@]}")
state=$PWD/target/long-tests${soak:+-soak}
# shellcheck source=.ci/steps.sh
. .ci/steps.sh
# shellcheck source=tests/kit/long_steps.sh
. tests/kit/long_steps.sh

# size DEFAULT SOAK: prints the one that applies.
size() {
  if [ -z "$soak" ]; then echo "$1"; else echo "$2"; fi
}

export TETRARCH_BINARY=$SERVER
# With this variable, each run of the harness would mix two releases.
unset TETRARCH_OLDER_BINARY
# Runs of the harness at a time. Each takes a quarter of a core, and more on a machine that is overloaded.
jobs=${TETRARCH_JOBS:-$((7 * $(nproc) / 2))}
# A soak also repeats the short tests with its seeds.
ignored=--run-ignored=$(size only all)
# The script reads the output of nextest.
export NEXTEST_PROFILE=long CARGO_TERM_COLOR=never

# wants PART...: succeeds if the run has one of these parts.
wants() {
  local part
  for part in "$@"; do [[ " ${parts[*]} " != *" $part "* ]] || return 0; done
  return 1
}

# Names everything that the parts need and the machine lacks.
check_prerequisites() {
  local programs=(git gcc curl python3) missing=() program
  wants harness sites planted processes && programs+=(mkfs.ext4 losetup)
  wants harness && programs+=(ip nsenter)
  wants planted && programs+=(jq)
  wants processes && programs+=(node npm)
  wants processes && programs+=(promtool "${TETRARCH_CHROMIUM:-chromium}" "${TETRARCH_CHROMEDRIVER:-chromedriver}")
  wants processes && [ -n "$soak" ] && programs+=(nginx haproxy)
  wants etcd && programs+=(etcd etcd{c,u}tl kube-apiserver openssl patroni initdb pg_basebackup pg_ctl postgres psql)
  wants etcd && programs+=(vault traefik protoc)
  wants scripts && programs+=(apt-cache)
  wants release && programs+=(dpkg adduser systemd-analyze kube-{apiserver,controller-manager} kubectl npm ip jq /usr/bin/time)
  wants release && programs+=(helm docker-compose bwrap zig qemu-aarch64 aarch64-linux-gnu-gcc)
  wants release && programs+=(qemu-system-x86_64 debootstrap minio ssh openssl)
  for program in "${programs[@]}"; do command -v "$program" >/dev/null || missing+=("$program"); done
  wants harness sites planted processes scale release && [ "$EUID" != 0 ] && missing+=(root)
  wants harness && [ ! -e /dev/net/tun ] && missing+=(/dev/net/tun)
  wants processes scripts release && ! python3 -c 'import ensurepip' 2>/dev/null && missing+=(python3-venv)
  wants etcd && ! python3 -c 'import grpc' 2>/dev/null && missing+=(grpcio)
  [ "${#missing[@]}" -gt 0 ] || return 0
  echo "MISSING: ${missing[*]}"
  echo "docs/internals/testing.md says where to get them. With CI set to the empty text, the run begins without them."
  [ -z "$CI" ]
}

# build_tests NAME ARGUMENT...: builds test programs, and records them for `run_tests`.
build_tests() {
  mkdir -p "$OPTIMIZED" &&
    cargo nextest list --locked --list-type binaries-only --message-format json "${@:2}" >"$OPTIMIZED/tests-$1.json"
}

# run_tests NAME FILTER ARGUMENT...: runs tests of such a build. Nothing is compiled, even if the source has changed.
run_tests() {
  "${time_limit[@]}" cargo nextest run --binaries-metadata "$OPTIMIZED/tests-$1.json" --status-level pass -E "$2" "${@:3}"
}
time_limit=()

build_optimized() {
  local flags=(--workspace --features planted-bugs --test sim)
  cargo build --profile long --locked --bins "${flags[@]}" && build_tests optimized --cargo-profile long "${flags[@]}"
}

build() {
  step "nextest" install_nextest || return
  wants build "${DEFAULT_PARTS[@]}" && step "optimized build" build_optimized
  wants build harness planted processes upgrades unit release && step "build of the tests" build_tests plain --workspace
  wants build planted && step "build of unit tests with planted bugs" build_tests planted --lib \
    --package=tetrarch-{consensus,model,service,storage} --features tetrarch-storage/planted-bugs
  wants build upgrades sites && step "build of the last release" tests/kit/older_binary.sh "$LAST_RELEASE"
  wants build upgrades && step "build of a release that is too old" tests/kit/older_binary.sh 44d17c26
  wants processes && step "client packages" tests/clients/install.sh
  wants scale release && step "build for users" cargo build --release --locked
  [ "$failures" = 0 ]
}

# cluster_tests FILTER ARGUMENT...: runs tests with real processes, except those that have passed in this step before.
cluster_tests() {
  local passed
  passed=$(sed -nE 's/^ +PASS \[.* tetrarch::cluster ([^ ]+)$/ - test(=\1)/p' "$step_log" | tr -d '\n')
  run_tests plain "(binary(cluster) & ($1))$passed" "${@:2}" ${passed:+--no-tests=pass}
}

# matrix NAME ARGUMENT...: runs each workload until it has covered its faults, which a fixed time does not ensure.
matrix() {
  "$HARNESS" test-all --store "$state/$1" --resume --seed "$seed" --rate 200 --concurrency "${clients:-5n}" \
    --until-ok "$(size 200 400)" --interval "$(size 4s 5s)" --time-limit 15m "${@:2}"
}

# availability NAME ARGUMENT...: injects each gray failure alone. No other cluster may run meanwhile.
availability() {
  "$HARNESS" test --store "$state/$1" --seed "$seed" -w register -n gray --availability --steady --rate 50 \
    --time-limit "$(size 25s 60s)" "${@:2}"
}

# run_with_bug BUG BUILD FILTER: runs tests with a bug, or as a control with none. Not every seed exposes a bug.
run_with_bug() {
  # A failure with a planted bug is no regression to shrink or to record.
  PROPTEST_DISABLE_FAILURE_PERSISTENCE=1 PROPTEST_MAX_SHRINK_ITERS=0 PROPTEST_RNG_SEED=1 TETRARCH_SEED=1 \
    TETRARCH_TXN_SEEDS=200 TETRARCH_POWER_ROUNDS=10 TETRARCH_PLANTED_BUG=$1 run_tests "$2" "$3" --fail-fast
}

# is_found_by BUG BUILD FILTER: succeeds if one of these tests fails with the bug.
is_found_by() {
  local output
  output=$(run_with_bug "$@" 2>&1)
  grep -aA1 -m1 'panicked at' <<<"$output"
  sed -nE 's/^ +FAIL \[.* ([^ ]+)$/found by \1/p' <<<"$output" | sort -u | grep . && return
  echo "$output"
  return 1
}

# Fails unless this run has found each bug of the enum `Bug`, whose names are those of its variants in kebab case.
all_bugs_are_found() {
  local bugs bug missed=()
  mapfile -t bugs < <(sed -nE '/^pub enum Bug /,/^}/s/^    (\w+),$/\1/p' src/runtime/planted.rs |
    sed -E 's/\B[A-Z]/-&/g; s/.*/\L&/')
  for bug in "${bugs[@]}"; do
    has_passed "planted bug $bug" ||
      { has_passed "planted bugs in the simulation" && grep -qrF "\"$bug\"" tests/sim/planted*; } ||
      jq -e --arg bug "$bug" 'any(.bug == $bug and .said == "invalid")' "$state/self-test/self-test.json" >/dev/null ||
      missed+=("$bug")
  done
  echo "RESULT: $((${#bugs[@]} - ${#missed[@]})) of ${#bugs[@]} planted bugs were found${missed:+; not ${missed[*]}}"
  [ "${#bugs[@]}" -gt 0 ] && [ "${#missed[@]}" = 0 ]
}

# The steps whose results do not depend on time. They use the processors while the other steps wait.
deterministic_steps() {
  local tests bug
  renice -n 19 -p "$BASHPID" >/dev/null
  # At this priority a test may hardly run for many minutes, so only a whole step has a limit.
  NEXTEST_PROFILE=soak time_limit=(timeout --foreground --verbose "$(size 1h 1d)")
  if wants planted; then
    once "planted bugs in the simulation" run_tests optimized 'test(/^planted::/)'
    for tests in "${!UNIT_DETECTORS[@]}"; do
      once "$tests without planted bugs" run_with_bug "" planted "test($tests)" || continue
      for bug in ${UNIT_DETECTORS[$tests]}; do once "planted bug $bug" is_found_by "$bug" planted "test($tests)"; done
    done
  fi
  if wants simulation; then
    local others='not test(/^planted::/) & not test(=sweeps::replay)'
    sweep sweeps::random_runs TETRARCH_SIM_SEEDS 12 200
    sweep sweeps::swarm_runs TETRARCH_SIM_SEEDS 40 1000
    sweep sweeps::runs_with_regions TETRARCH_SIM_SEEDS 50 500
    sweep sweeps::runs_with_dead_nodes TETRARCH_SIM_SEEDS 12 200
    sweep scenarios::transactions_pass_with_many_seeds TETRARCH_TXN_SEEDS 50 1000
    sweep scenarios::reshardings_pass_with_many_seeds TETRARCH_RESHARD_SEEDS 20 1000
    sweep scenarios::groups_with_a_quorum_work_with_many_seeds TETRARCH_QUORUM_SEEDS 30 500
    sweep scenarios::each_scenario_passes_with_more_seeds TETRARCH_SIM_SCENARIO_SEEDS 1 3
    # A broken rule may need thousands of histories. A short test finds each, and only a soak counts their errors.
    TETRARCH_MODEL_BROKEN_HISTORIES=$(size 0 4000) sweep model::sweep_of_histories TETRARCH_MODEL_HISTORIES 5000 20000
    once "other tests of simulation and model" run_tests optimized "$others" "$ignored"
  fi
  if wants unit; then
    TETRARCH_TXN_SEEDS=${TETRARCH_TXN_SEEDS:-$(size 100 1000)} \
      once "long unit tests" run_tests plain "kind(lib) - ($REAL_TIME_TESTS)" --run-ignored=only
  fi
}

# sweep TEST VARIABLE DEFAULT SOAK: runs a test of the simulation in a size, and removes it from the filter `others`.
sweep() {
  local -x "$2=${!2:-$(size "$3" "$4")}"
  others+=" & not test(=$1)"
  once "$1 (${!2})" run_tests optimized "test(=$1)" --run-ignored=all --success-output immediate
}

# The steps that run as many clusters at a time as the machine can.
cluster_steps() {
  local plans=(--covering)
  [ -z "$soak" ] || plans=()
  # A node can leave, and a replica move, only with more nodes than replicas.
  wants harness && once "matrix" matrix matrix "${plans[@]}" --http2 --nodes 4 --jobs "$jobs"
  # Other faults in the same run would excuse an eventual node that does not answer during a partition.
  wants harness && once "availability during partitions" matrix partitions -w converge,loss -n partition --jobs 2
  # Faults excuse a TTL that is too long, and wrong clocks any deadline of an eventual key.
  wants harness && once "restore points and TTLs" matrix restore -w restore,ack-ttl --steady -n none -n partition,kill \
    --jobs "$jobs"
  wants harness && once "topology by zones" matrix zones -w converge,crdt,loss,resurrection,ack-ttl --nodes 4 \
    --serve-flag=--zone=north,south -n partition,kill,pause --jobs "$jobs"
  wants harness && once "availability during gray failures" availability gray --nodes 3
  wants harness && once "fast paths" matrix fast-paths --nodes 4 --jobs "$jobs" \
    -w register,set,append-spread,append-hot,bank-spread,bank-hot \
    -n packet:lost-replies -n packet:lost-relays -n packet:late-replies -n packet:lost-replies,kill
  wants harness && once "lost replies around a broken link" matrix detours --nodes 3 --jobs "$jobs" -w register,set \
    -n gray:link,packet:lost-replies
  wants harness && once "refused writes" "$HARNESS" test --store "$state/overload" --seed "$seed" -w set -n gray --nodes 3 \
    --overload --concurrency 100n --rate 0 --request-timeout 1s --until-ok 1000 --time-limit 10m
  wants harness && once "near reads of etcd's API" matrix near-reads --nodes 5 --jobs "$jobs" -w etcd-register \
    --serve-flag=--zone=north,south -n partition,pause -n packet
  wants harness && home_steps
  wants sites && site_steps
  wants planted && once "planted bugs in the harness" "$HARNESS" self-test --binary "$SERVER" \
    --store "$state/self-test" --resume --seed "$seed" --jobs "$jobs" --time-limit 10m
  if wants processes; then
    local apart="test(/^(upgrade|packages)::/) | $MEMORY_TEST"
    # .ci/run has these, and a seed does not change them.
    [ -n "$soak" ] || apart+=' | (test(/^ui::/) - test(/^ui::outages::/)) | test(/^manual::filtered::/)'
    local -x TETRARCH_ROUNDS=${TETRARCH_ROUNDS:-$(size 4 20)} TETRARCH_POWER_ROUNDS=${TETRARCH_POWER_ROUNDS:-$(size 3 10)}
    once "real processes" cluster_tests "not ($apart)" "$ignored"
    [ -n "$soak" ] || once "kills and power cuts" cluster_tests 'test(/^(failures::everyone_dies|power_cut)::/)'
  fi
  if wants upgrades; then
    once "upgrades" cluster_tests 'test(/^upgrade::/)' --run-ignored=all
    # The older release is not optimized. This is also the plan whose clients use HTTP/1.1.
    once "matrix during upgrades" matrix upgrade --nemesis upgrade --nodes 3 --jobs $(((jobs + 1) / 2)) \
      --older-binary "$(tests/kit/older_binary.sh "$LAST_RELEASE")"
  fi
  wants unit && [ -n "$soak" ] && once "short unit tests" run_tests plain "kind(lib) - ($HARNESS_TESTS)"
}

# A run has six or nine nodes, and so counts as two. One in which no home moves, or no region is cut off, is not valid.
home_steps() {
  local clients=4n home=(--home --jobs $(((jobs + 1) / 2))) faults=partition:region,move:home many=()
  [ -n "$soak" ] || many=(-w "register,append,bank-watch,idempotency,watch,lease,lock,sessions,namespace,etcd-lease")
  once "homes in two regions" matrix homes "${home[@]}" "${many[@]}" -n "$faults,kill"
  once "homes in three regions, with TLS" matrix homes-secure "${home[@]}" -w register,lock --nodes 9 --secure \
    -n "$faults,pause,reshard"
  # Only with tokens does a change of the users fence the homes.
  once "a region that flaps and restarts" matrix homes-flapping "${home[@]}" -w register,lease,watch --nodes 9 --secure \
    -n partition:flapping-region
}

# Followers answer writes only if the nodes are far apart. A run in which none does is not valid.
site_steps() {
  local clients=10n delay=(--link-delay 10ms --jobs "$jobs") few=(-w "register,append-hot") many=()
  [ -n "$soak" ] || many=(-w "register,append-hot,bank-hot,idempotency,watch,lock,stale,etcd-register")
  [ -z "$soak" ] || few=()
  once "three sites" matrix sites "${delay[@]}" "${many[@]}" --nodes 3 -n partition,power,slow -n kill,pause,packet
  once "four sites under each fault" matrix sites-covering "${delay[@]}" "${few[@]}" --nodes 4 --covering
  once "five sites during gray failures" availability sites-gray --nodes 5 --link-delay 10ms
  once "three sites during upgrades" matrix sites-upgrade "${delay[@]}" -w register,append-spread --nodes 3 \
    -n upgrade,partition,kill -n all --older-binary "$(tests/kit/older_binary.sh "$LAST_RELEASE")"
}

# These steps and `script_steps` have few clusters at a time, and so run beside each other.
small_steps() {
  local bug power_cuts='binary(cluster) & test(/^power_cut::.*survive_a_power_cut/)'
  wants harness && once "tests of the harness" run_tests plain "$HARNESS_TESTS" "$ignored"
  wants unit && once "long unit tests in real time" \
    run_tests plain "($REAL_TIME_TESTS) - ($HARNESS_TESTS)" --run-ignored=only
  wants planted || return
  once "power cuts without planted bugs" run_with_bug "" plain "$power_cuts" || return
  for bug in increment-loses-deletions purged-before-sync; do
    once "planted bug $bug, power cuts" is_found_by "$bug" plain "$power_cuts"
  done
}

script_steps() {
  # Below the ports that the other tests choose from.
  local -x TETRARCH_TEST_PORT=${TETRARCH_TEST_PORT:-7800}
  if wants etcd; then
    once "etcdctl" tests/etcd/etcdctl.sh "$SERVER"
    once "comparison with etcd, and a copy" tests/etcd/compare.py "$SERVER"
    once "a move from etcd and back" tests/etcd/migration.py "$SERVER"
    once "Patroni with kills" tests/etcd/patroni.py "$SERVER"
    once "Vault, Traefik and etcd-client with kills" tests/etcd/applications.py "$SERVER"
    once "Kubernetes lists 1 GB" tests/etcd/lists.py "$SERVER" secrets
    once "Kubernetes with kills and splits" tests/etcd/kubernetes.py "$SERVER" --rounds "$(size 3 10)"
  fi
  if wants scripts; then
    once "anomalies" tests/e2e/anomalies.sh
    once "import with a crash" env PORT=7900 TETRARCH_BIN="$SERVER" tests/e2e/demo_import.sh
    once "fuzzing of the API" tests/e2e/fuzz_api.sh "$(size 45 120)" "$seed"
  fi
}

# Builds the Debian packages of this release and of the last, and follows the guides with them on emulated machines.
under_systemd() {
  local old
  old=$(tests/packages/older_package.sh "$LAST_RELEASE") && src/packaging/build.sh --quick --out "$state/packages" &&
    tests/packages/systemd.py "$state"/packages/*.deb "$old"
}

# The steps that need the whole machine, or the results of the others.
last_steps() {
  wants processes && once "a node of 1 GiB" cluster_tests "$MEMORY_TEST" --run-ignored=all
  wants planted && once "each planted bug" all_bugs_are_found
  wants scale && once "each limit at its maximum" tests/measure/maxima.py target/release/tetrarch
  wants scale && once "far more data than memory" tests/measure/scale.py target/release/tetrarch
  wants scale && once "memory of a node" tests/measure/memory.py target/release/tetrarch
  wants release || return
  once "docs of the code" env RUSTDOCFLAGS="-D warnings" cargo doc --workspace --no-deps --locked --quiet
  once "client alone" cargo clippy --locked --package tetrarch-client -- -D warnings
  once "tests of storage, built alone" cargo test --locked --package tetrarch-storage --no-run
  TETRARCH_BINARY=$PWD/target/release/tetrarch
  once "packages" cluster_tests 'test(/^packages::/)' --run-ignored=all
  once "tutorial with the Debian package" tests/packages/tutorial.sh deb
  once "tutorial with cargo install" tests/packages/tutorial.sh cargo
  once "Debian package under systemd" under_systemd
  once "manifest for Kubernetes" tests/packages/statefulset.py "$TETRARCH_BINARY"
  once "Helm chart" tests/packages/helm.py "$TETRARCH_BINARY" "$(tests/kit/older_binary.sh "$LAST_RELEASE")"
  once "pods of the Helm chart" tests/packages/pods.py "$TETRARCH_BINARY"
  once "Compose file" tests/packages/compose.py target/static/*/dist/tetrarch
  local system
  for system in macos arm64 loopback; do once "other systems: $system" tests/packages/cross.sh "$system"; done
  once "generated clients" tests/clients/run.sh "$TETRARCH_BINARY"
  once "a million keys" tests/measure/million.sh
  once "backup and restore of a million keys" tests/measure/backup_figures.sh
  once "failover when packets are dropped" tests/measure/dropped_packets.sh
  once "simulated and real delay" tests/measure/outside_delay.py --binary "$TETRARCH_BINARY"
  once "homes in three regions: latency, a cut and a move" tests/measure/regions.py "$TETRARCH_BINARY"
  once "a region alone: near reads, a restart and flaps" tests/measure/regions.py "$TETRARCH_BINARY" alone
  once "advice of replays against real runs" tests/measure/advice.py "$TETRARCH_BINARY"
  once "goodput under overload" tests/measure/overload.py "$TETRARCH_BINARY"
  once "cost of eventual namespaces" tests/measure/eventual_figures.sh
}

main() {
  local built source
  source=$(source_digest)
  if ! step "prerequisites" check_prerequisites || ! build || [ "${parts[*]}" = build ]; then finish; fi
  built=$SECONDS deadline=${soak:+$((SECONDS + soak))}
  while :; do
    begin_run "$source"
    spawn deterministic_steps quietly
    spawn cluster_steps && await cluster_steps
    spawn script_steps quietly
    spawn small_steps && await small_steps script_steps deterministic_steps
    spawn last_steps && await last_steps
    end_run
    if [ -z "$soak" ] || [ "$failures" != 0 ] || must_stop; then break; fi
    unset TETRARCH_SEED
    resumes=""
  done
  summary+=("$((SECONDS - built)) s after the builds; the logs are in $state/steps")
  finish
}

main
