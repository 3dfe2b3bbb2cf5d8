# shellcheck shell=bash
# Runs the steps of .ci/run and tests/long.sh: each runs although an earlier one failed, and the summary
# names every failure. Source it in the root of the repository.

command -v cargo >/dev/null || { echo "no cargo: install Rust 1.100 or newer (https://rustup.rs)"; exit 1; }

# A missing prerequisite fails its test, unless CI is set to the empty text.
export CI=${CI-true}
# A test that is left out says so in its output, which nextest would hide.
[ -n "$CI" ] || export NEXTEST_SUCCESS_OUTPUT=immediate
# Where .ci/run puts programs that it does not install.
tools=${XDG_CACHE_HOME:-$HOME/.cache}/tetrarch/tools
export PATH=$PATH:$tools/usr/bin

# The lines that the summary repeats: those of cargo test, of nextest, of the harness, and of tests and scripts.
readonly NOTABLE=(
  '^test .* \.\.\. FAILED'
  '^ +(FAIL|FAIL \+ LEAK|LEAK-FAIL|TIMEOUT|ABORT|SIG[A-Z]+) \[.*'
  '^(INVALID|unknown) [^ ]+ under .*|^[^ ]+ under [^ ]+: failed, .*|MISSED .*'
  'LEFT OUT: .*|^(MISSING|RESULT): .*'
)

# How much of a failed step's panic messages the summary repeats: a CI service may show only the end of the output.
readonly PANIC_LINES_MAX=12 PANIC_COLUMNS_MAX=200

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
  echo "== ${summary[-1]}"
  mapfile -t -O "${#summary[@]}" summary < <(
    {
      grep -aoE "${NOTABLE[@]/#/--regexp=}" "$log" | sed -E 's/^ +([^[]+) \[[^]]*\]( \([^)]*\))?/\1/' | sort -u
      [ "$result" = ok ] || grep -aA4 --no-group-separator 'panicked at' "$log" |
        grep -am "$PANIC_LINES_MAX" '[^ ]' | cut -c "-$PANIC_COLUMNS_MAX"
    } | sed 's/^/                   /'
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

# Installs cargo-nextest if it is missing: conda-forge's build where micromamba exists, since compiling it takes long.
install_nextest() {
  cargo nextest --version 2>/dev/null && return
  mkdir -p "$tools/usr/bin" || return 1
  if command -v micromamba >/dev/null && micromamba create -qy -p "$tools/nextest" -c conda-forge cargo-nextest; then
    ln -sf "$tools/nextest/bin/cargo-nextest" "$tools/usr/bin/"
  else
    cargo install --locked --root "$tools/usr" cargo-nextest
  fi
}
