#!/usr/bin/env bash
# Builds the Debian package of a git commit with that commit's unit and scripts, and prints its path: an older release
# for the test of upgrades under systemd. The package stays in ~/.cache/tetrarch, and is used again.
#
#   tests/packages/older_package.sh 5fe59d0d [BINARY]
#
# BINARY is that commit's server. Without it the script builds an optimized one, since the test emulates the processor.
set -euo pipefail

[ $# -eq 1 ] || [ $# -eq 2 ] || { sed -n '2,7s/^# \{0,1\}//p' "$0" >&2; exit 2; }
root=$(cd "$(dirname "$0")/../.." && pwd)
commit=$(git -C "$root" rev-parse --verify --quiet "$1^{commit}") ||
  { echo "there is no commit $1; a shallow clone lacks older ones: git fetch --unshallow" >&2; exit 1; }
folder=${XDG_CACHE_HOME:-$HOME/.cache}/tetrarch/package-$commit
if [ ! -d "$folder" ]; then
  source=$(mktemp -d)
  trap 'rm -rf "$source" "$folder.new"' EXIT
  git -C "$root" archive "$commit" | tar -x -C "$source"
  "$source/src/packaging/build.sh" --quick --out "$folder.new" ${2:+--binary "$2"} >&2
  mv "$folder.new" "$folder"
fi
ls "$folder"/*.deb
