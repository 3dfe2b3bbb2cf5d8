# shellcheck shell=bash
# Lets tests/long.sh run steps beside each other, and continue a run. The directory `state` has the seed, the digest
# of the source and the parts of the run, and in steps/ the log of each step and the summary of each that has passed.
# shellcheck disable=SC2154 # tests/long.sh sets `state`, `parts`, `resumes` and `deadline`.

# The process group of each function that `spawn` has started.
declare -A spawned=()

source_digest() {
  git ls-files -z --cached --others --exclude-standard | sort -z | xargs -0 sha256sum 2>/dev/null | sha256sum
}

# begin_run DIGEST: continues the last run if possible, and otherwise begins a new one. Sets the seed.
begin_run() {
  local note=""
  seed=$(cat "$state/seed" 2>/dev/null)
  if [ -n "$seed" ] && [ "${TETRARCH_SEED:-$seed}" = "$seed" ] && [ ! -e "$state/complete" ] &&
    { [ -n "$resumes" ] || [ "$(<"$state/source")" = "$1" ]; }; then
    [ "$(<"$state/source")" = "$1" ] || touch "$state/changed"
    note=", resumed"
    [ ! -e "$state/changed" ] || note+=" after a change of the source: what had passed before was not repeated"
  elif [ -n "$resumes" ]; then
    echo "$state has no unfinished run${TETRARCH_SEED:+ with this seed}: omit --resume" >&2
    exit 2
  else
    rm -rf --one-file-system "$state" && mkdir -p "$state/steps" || exit 1
    seed=${TETRARCH_SEED:-$((RANDOM * 32768 + RANDOM))}
    echo "$seed" >"$state/seed"
  fi
  echo "$1" >"$state/source"
  printf '%s\n' "${parts[@]}" >>"$state/parts"
  rm -f "$state/interrupted" "$state"/*.ended
  : >"$state/summary"
  export TETRARCH_SEED=$seed PROPTEST_RNG_SEED=$seed
  summary+=("TETRARCH_SEED=$seed$note")
  echo "${summary[-1]}"
  trap interrupt INT TERM HUP
}

# Collects the results of the steps. A run is complete when one command has passed all parts that were ever asked for.
end_run() {
  local part
  [ ! -e "$state/interrupted" ] || echo "FAILED  the run was interrupted" >>"$state/summary"
  mapfile -t -O "${#summary[@]}" summary <"$state/summary"
  failures=$((failures + $(grep -c '^FAILED' "$state/summary")))
  ! grep -qE '^(FAILED|not run)' "$state/summary" || return 0
  while read -r part; do [ "$part" = build ] || wants "$part" || return 0; done <"$state/parts"
  touch "$state/complete"
}

# Ends the steps that run. After SIGINT the harness unmounts its disks.
interrupt() {
  touch "$state/interrupted"
  kill -INT -- "${spawned[@]/#/-}" 2>/dev/null
}

must_stop() {
  [ -e "$state/interrupted" ] || { [ -n "$deadline" ] && [ "$SECONDS" -ge "$deadline" ]; }
}

has_passed() {
  [ -e "$state/steps/${1// /_}.passed" ]
}

# once NAME COMMAND...: runs a step, unless it has passed. The command finds its earlier output in `step_log`.
once() {
  local record=$state/steps/${1// /_} summary=()
  local step_log=$record.log
  if has_passed "$1"; then
    sed '1s/$/ (passed earlier)/' "$record.passed" >>"$state/summary"
  elif must_stop; then
    printf '%-16s %s\n' "not run" "$1" >>"$state/summary"
  else
    touch "$step_log"
    # An interrupted test fails, which must not count as the detection of a planted bug.
    step "$1" logged "${@:2}" && [ ! -e "$state/interrupted" ] && printf '%s\n' "${summary[@]}" >"$record.passed"
    printf '%s\n' "${summary[@]}" >>"$state/summary"
  fi
  has_passed "$1"
}

logged() {
  "$@" 2>&1 | tee -a "$step_log"
}

# spawn FUNCTION [quietly]: runs steps in the background; `quietly` prints only their results.
spawn() {
  # Job control gives them a process group of their own.
  set -m
  (
    set +m
    [ $# = 1 ] || exec > >(grep -aE --line-buffered '^== (ok|FAILED) ')
    "$1"
    touch "$state/$1.ended"
  ) </dev/null &
  spawned[$1]=$!
  set +m
}

# await FUNCTION...: waits for the end of these steps.
await() {
  local name
  for name in "$@"; do
    # A signal ends `wait` early.
    while kill -0 "${spawned[$name]}" 2>/dev/null; do wait "${spawned[$name]}"; done
    unset "spawned[$name]"
    [ -e "$state/$name.ended" ] || echo "FAILED  $name ended early" >>"$state/summary"
  done
}
