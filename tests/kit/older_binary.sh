#!/usr/bin/env bash
# Builds the server of a git commit, and prints the path of the binary: an older release for the tests of
# upgrades. The binary stays in ~/.cache/tetrarch, and is used again.
#
#   tests/kit/older_binary.sh 5fe59d0d
set -euo pipefail

# sections 1|0 MANIFEST: prints the profiles of a manifest, or all but them.
sections() {
  awk -v wanted="$1" '/^\[/ { is_profile = /^\[profile\./ } is_profile == wanted' "$2"
}

[ $# -eq 1 ] || { sed -n '2,5s/^# \{0,1\}//p' "$0" >&2; exit 2; }
root=$(cd "$(dirname "$0")/../.." && pwd)
commit=$(git -C "$root" rev-parse --verify --quiet "$1^{commit}") ||
  { echo "there is no commit $1; a shallow clone lacks older ones: git fetch --unshallow" >&2; exit 1; }
folder=${XDG_CACHE_HOME:-$HOME/.cache}/tetrarch
binary=$folder/tetrarch-$commit
mkdir -p "$folder"
# One build at a time: several tests may ask for the same commit.
exec 9>"$folder/lock"
flock 9
if [ ! -x "$binary" ]; then
  source=$(mktemp -d)
  trap 'rm -rf "$source"' EXIT
  git -C "$root" archive "$commit" | tar -x -m -C "$source"
  { sections 0 "$source/Cargo.toml" && sections 1 "$root/Cargo.toml"; } >"$source/Cargo.new"
  # A compiler that is newer than the commit has more lints, which must not fail the build.
  sed 's/= "deny"$/= "allow"/' "$source/Cargo.new" >"$source/Cargo.toml"
  # Cargo keeps the present version of each dependency that the commit's manifests allow.
  raft=$(awk -F'"' 'is_next { print $2 } { is_next = $0 == "name = \"openraft\"" }' "$source/Cargo.lock")
  cp "$root/Cargo.lock" "$source"
  # openraft allows newer versions of its own parts than it was released with.
  for part in openraft-rt openraft-macros; do
    (cd "$source" && cargo update "$part" --precise "$raft" >&2)
  done
  # An empty test, in a package with few dependencies: one in the root would compile the S3 server of the tests again.
  package=$source/src/runtime
  [ -e "$package/Cargo.toml" ] || package=$source
  echo '//! Empty.' >"$package/empty.rs"
  printf '\n[[test]]\nname = "empty"\npath = "empty.rs"\n' >>"$package/Cargo.toml"
  # The build uses the dependencies that `cargo test --workspace` has built here: it has their directory, profiles
  # and configuration, and `--test` selects their features. The wrapper changes only the file names of the commit's
  # own packages, so that they replace nothing.
  (cd "$source" && CARGO_BUILD_BUILD_DIR=$root/target CARGO_TARGET_DIR=$source/target RUSTC_WORKSPACE_WRAPPER=env \
    CARGO_INCREMENTAL=0 cargo build --config "$root/.cargo/config.toml" --profile test --workspace \
    --bin tetrarch --test empty >&2)
  cp "$source/target/debug/tetrarch" "$binary.new"
  mv "$binary.new" "$binary"
fi
echo "$binary"
