#!/usr/bin/env bash
# Runs the commands of the tutorial with an installed program, outside the repository.
#
#   tests/packages/tutorial.sh deb [PROGRAM]   program and tutorial from the Debian package. It is built from PROGRAM,
#                                              or else as for a release, with a static program
#   tests/packages/tutorial.sh cargo           the program from `cargo install --git`, which builds the last commit
set -euo pipefail
program=${2:+$(realpath "$2")}
cd "$(dirname "$0")/../.."
place=$(mktemp -d -t tetrarch-installed-XXXXXX)
trap 'rm -rf "$place"' EXIT

case ${1-} in
deb)
  src/packaging/build.sh --quick --out "$place/packages" ${program:+--binary "$program"}
  dpkg-deb -x "$place"/packages/*.deb "$place"
  export TETRARCH_MANUAL_BIN=$place/usr/bin/tetrarch TETRARCH_MANUAL_DOCS=$place/usr/share/doc/tetrarch/docs
  ;;
cargo)
  command=$(grep '^cargo install ' docs/guides/install.md)
  CARGO_INSTALL_ROOT=$place bash -c "$command"
  export TETRARCH_MANUAL_BIN=$place/bin/tetrarch
  ;;
*) sed -n '2,6s/^# \{0,1\}//p' tests/packages/tutorial.sh >&2 && exit 2 ;;
esac

"$TETRARCH_MANUAL_BIN" --version
cargo test --workspace --locked --test cluster -- --include-ignored --exact \
  manual::the_tutorial_runs_as_printed | tee "$place/log"
# Cargo also succeeds if there is no such test.
grep -q '^test result: ok\. 1 passed' "$place/log"
