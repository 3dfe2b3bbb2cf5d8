# shellcheck shell=bash
# Runs the steps of .ci/run and tests/long.sh: each runs although an earlier one failed, a test that hangs is
# ended, and the summary names every failure. Source it in the root of the repository.

command -v cargo >/dev/null || { echo "no cargo: install Rust 1.90 or newer (https://rustup.rs)"; exit 1; }
host=$(rustc -vV | sed -n 's/^host: //p' | tr 'a-z.-' 'A-Z__')
export "CARGO_TARGET_${host}_RUNNER=$PWD/.ci/watchdog"

# A missing prerequisite fails its test, unless CI is set to the empty text.
export CI=${CI-true}
# Where .ci/run puts programs that it does not install.
tools=${XDG_CACHE_HOME:-$HOME/.cache}/tetrarch/tools
export PATH=$PATH:$tools/usr/bin

summary=()
failures=0

# step NAME COMMAND...: runs a command, and notes its result with the tests that failed, hung or were left out.
step() {
  local name=$1 began=$SECONDS result=ok log
  shift
  log=$(mktemp)
  printf '\n== %s (at %s s)\n' "$name" "$SECONDS"
  "$@" 2>&1 | tee "$log"
  if [ "${PIPESTATUS[0]}" != 0 ]; then
    result=FAILED
    failures=$((failures + 1))
  fi
  summary+=("$(printf '%-7s %5s s  %s' "$result" $((SECONDS - began)) "$name")")
  mapfile -t -O "${#summary[@]}" summary < <(
    grep -aoE '^test .* \.\.\. (FAILED|HUNG).*|LEFT OUT: .*' "$log" | sort -u | sed 's/^/                   /'
  )
  rm -f "$log"
  [ "$result" = ok ]
}

# Prints the summary, and exits with 1 if a step failed.
finish() {
  printf '\n== summary (%s s)\n' "$SECONDS"
  printf '%s\n' "${summary[@]}"
  exit $((failures > 0))
}

# named_test TARGET NAME: runs one ignored test. It fails if there is no such test, which cargo would accept.
named_test() {
  local log status
  log=$(mktemp)
  cargo test --workspace --locked --test "$1" -- --ignored --exact "$2" | tee "$log"
  [ "${PIPESTATUS[0]}" = 0 ] && grep -q '^test result: ok\. 1 passed' "$log"
  status=$?
  rm -f "$log"
  return "$status"
}
