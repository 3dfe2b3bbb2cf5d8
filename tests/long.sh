#!/usr/bin/env bash
# Runs the long tests, with a new seed. They must pass before a release.
#
#   tests/long.sh [PART...]               all parts, or these
#   TETRARCH_SEED=N tests/long.sh PART    repeats the random choices of a run
#
#   unit        rustdoc; the client built alone; all unit tests, with their long forms; each fault of the harness
#   processes   the tests with real processes, with their long forms; power cuts; the page
#   upgrades    rolling upgrades from each release
#   packages    the installation of the packages, the tutorial with installed programs, and the manifest for Kubernetes
#   simulation  all tests of the simulation and of the model, and sweeps over many seeds
#   harness     each workload of tetrarch-jepsen under each fault
#   planted     the planted bugs, which simulation, unit tests and harness must find
#   scripts     anomalies, an import with a crash, a million keys, fuzzing of the API, and measurements
#   etcd        etcd's API: etcdctl, a comparison with etcd, Kubernetes and Patroni while nodes die
#   clients     Python and TypeScript clients that are generated from /openapi.json
# shellcheck disable=SC2317 # `step` and the loop at the end call the functions.
set -uo pipefail
cd "$(dirname "$0")/.." || exit 1

readonly PARTS=(unit processes upgrades packages simulation harness planted scripts etcd clients)
[ $# -gt 0 ] || set -- "${PARTS[@]}"
for part in "$@"; do
  [[ " ${PARTS[*]} " = *" $part "* ]] || { sed -n '2,16s/^# \{0,1\}//p' "$0" >&2; exit 2; }
done
# shellcheck source=.ci/steps.sh
. .ci/steps.sh

seed=${TETRARCH_SEED:-$((RANDOM * 32768 + RANDOM))}
export TETRARCH_SEED=$seed PROPTEST_RNG_SEED=$seed TETRARCH_TEST_LIMIT=${TETRARCH_TEST_LIMIT:-900}
summary+=("TETRARCH_SEED=$seed")
echo "TETRARCH_SEED=$seed"
programs=$PWD/target/long

# all_tests ARGUMENT... -- FILTER...: runs the selected test programs, with their ignored tests.
all_tests() {
  cargo test --workspace --locked --no-fail-fast "$@" --include-ignored
}

# build NAME ARGUMENT...: builds an optimized server as target/long/NAME, where no other build replaces it.
build() {
  local name=$1
  shift
  mkdir -p "$programs" && cargo build --release --locked --bin tetrarch "$@" &&
    cp --remove-destination target/release/tetrarch "$programs/$name"
}

jepsen() {
  cargo run --release --locked --package tetrarch-jepsen -- "$@"
}

part_unit() {
  step "docs of the code" env RUSTDOCFLAGS="-D warnings" cargo doc --workspace --no-deps --locked --quiet
  step "client alone" cargo clippy --locked --package tetrarch-client -- -D warnings
  step "tests of storage, built alone" cargo test --locked --package tetrarch-storage --no-run
  step "unit tests" all_tests --lib --test scripts --
}

part_processes() {
  # This test needs all processors: beside others, its costly requests reach their deadline.
  local alone=memory::a_node_of_1_gib_survives_64_of_each_costly_request
  TETRARCH_ROUNDS=${TETRARCH_ROUNDS:-20} TETRARCH_POWER_ROUNDS=${TETRARCH_POWER_ROUNDS:-10} \
    step "real processes" all_tests --test cluster --test api --test power_cut --test ui -- \
    --skip upgrade:: --skip "$alone"
  step "a node of 1 GiB" named_test cluster "$alone"
}

part_upgrades() {
  step "build of release 0.1.0" tests/older_binary.sh f397150 &&
    step "build of release 0.2.0" tests/older_binary.sh c439987 &&
    step "upgrades" all_tests --test cluster -- upgrade::
}

part_packages() {
  step "packages" all_tests --test packages --
  step "tutorial with the Debian package" tests/packages/tutorial.sh deb
  step "tutorial with cargo install" tests/packages/tutorial.sh cargo
  step "optimized server" build tetrarch &&
    step "manifest for Kubernetes" tests/etcd/statefulset.py "$programs/tetrarch"
}

part_simulation() {
  local many=(transactions_pass_with_many_seeds reshardings_pass_with_many_seeds each_scenario_passes_with_more_seeds)
  step "tests of simulation and model" all_tests --test sim --test model -- "${many[@]/#/--skip=}"
  # These tests end each seed that hangs, and so need no limit on their whole time. Unoptimized, they take hours.
  TETRARCH_TEST_LIMIT=86400 step "scenarios with many seeds" \
    cargo test --release --locked --no-fail-fast --test sim -- --ignored "${many[@]}"
  step "sweep of the simulation" cargo run --release --locked --example sim -- --from "$seed" --seeds 200
  step "sweep with dead nodes" cargo run --release --locked --example sim -- --dead-nodes --from "$seed" --seeds 200
  step "sweep of the model" cargo run --release --locked --example model -- 20000
}

part_harness() {
  # A node can leave, and a replica move, only with more nodes than replicas. Each run lasts until it has
  # covered its faults, which a fixed time does not ensure.
  local flags=(--http2 --nodes 4 --rate 200 --concurrency 5n --until-ok 400 --time-limit 10m)
  flags+=(--jobs "${TETRARCH_JOBS:-$((4 * $(nproc)))}")
  # Cargo builds the server only if a test of its package is selected too.
  step "short runs of the harness" all_tests --test matrix --test tidy --
  step "optimized server" build tetrarch &&
    step "matrix" jepsen test-all --binary "$programs/tetrarch" "${flags[@]}" --seed "$seed"
}

part_planted() {
  step "planted bugs in the simulation" cargo test --workspace --locked --features planted-bugs --test sim planted
  local bug
  for bug in quiet-lagging quiet-forgotten; do
    step "planted bug $bug" is_found_by "$bug" --lib quiesce::
  done
  for bug in participant-aborts forget-too-early commit-after-abort finish-takes-any-intent read-ignores-lock \
    lock-checked-after-read compared-keys-unlocked; do
    step "planted bug $bug" is_found_by "$bug" --lib transactions::tests::simulation
  done
  step "planted bug fence-unseals" is_found_by fence-unseals --lib reshard::
  for bug in increment-loses-deletions purged-before-sync; do
    step "planted bug $bug, crash tests" is_found_by "$bug" --lib state::tests::with_log::
    step "planted bug $bug, power cuts" is_found_by "$bug" --test power_cut survive_a_power_cut
  done
  step "server with planted bugs" build tetrarch-planted --features planted-bugs &&
    step "planted bugs in the harness" jepsen self-test --binary "$programs/tetrarch-planted"
}

# is_found_by BUG ARGUMENT...: succeeds if one of the selected tests fails with this bug.
is_found_by() {
  local output
  # A failure with a planted bug is no regression to record.
  local -x PROPTEST_DISABLE_FAILURE_PERSISTENCE=1
  output=$(TETRARCH_PLANTED_BUG=$1 cargo test --locked --features planted-bugs --workspace "${@:2}")
  grep -E '^test .* FAILED$' <<<"$output" | sed -E 's/^test (.*) \.\.\. FAILED$/found by \1/'
}

part_scripts() {
  step "optimized server" build tetrarch || return
  local -x TETRARCH_BINARY=$programs/tetrarch TETRARCH_BIN=$programs/tetrarch
  step "anomalies" tests/anomalies.sh
  step "import with a crash" tests/demo_import.sh
  step "a million keys" tests/million.sh
  step "backup and restore of a million keys" tests/backup_figures.sh
  step "fuzzing of the API" tests/fuzz_api.sh 120 "$seed"
  step "failover when packets are dropped" tests/dropped_packets.sh
  step "simulated and real delay" tests/outside_delay.py --binary "$TETRARCH_BINARY"
  step "cost of eventual namespaces" tests/eventual_figures.sh
}

part_etcd() {
  step "optimized server" build tetrarch || return
  step "etcdctl" tests/etcd/etcdctl.sh "$programs/tetrarch"
  step "comparison with etcd, and a copy" tests/etcd/compare.py "$programs/tetrarch"
  step "Kubernetes with kills and splits" tests/etcd/kubernetes.py "$programs/tetrarch"
  step "Patroni with kills" tests/etcd/patroni.py "$programs/tetrarch"
}

part_clients() {
  step "optimized server" build tetrarch &&
    step "generated clients" tests/clients/run.sh "$programs/tetrarch"
}

for part in "$@"; do
  "part_$part"
done
finish
