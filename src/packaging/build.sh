#!/usr/bin/env bash
# Builds the packages of Tetrarch: a tarball with a static binary, a Debian package, and the directory of a
# container image, with the image itself if buildah, podman or docker can build it.
#
#   src/packaging/build.sh [--binary FILE | --profile FILE] [--out DIR] [--quick | --require-profile]
#
# The server is built twice: the first build runs train.sh, whose profile guides the optimization of the second.
# --profile takes the profile of an earlier run instead. --binary packages a program that is built already.
# Without a matching llvm-profdata, the script warns and makes no profile; with --require-profile it fails.
# --quick, for tests, makes no profile, compresses little and builds no image.
# The same commit and program give the same packages.
set -euo pipefail
umask 022
here=$(cd "$(dirname "$0")" && pwd)
root=$(cd "$here/../.." && pwd)

binary='' profile='' trains=1 requires_profile=0 out=$root/target/packages level=9 deb_level=9 builders=(buildah podman docker)
while [ $# -gt 0 ]; do
  case $1 in
  --binary) binary=$(realpath "$2") && shift 2 ;;
  --profile) profile=$(realpath "$2") && shift 2 ;;
  --out) out=$(realpath -m "$2") && shift 2 ;;
  --quick) trains=0 level=1 deb_level=0 builders=() && shift ;;
  --require-profile) requires_profile=1 && shift ;;
  *) sed -n '2,11s/^# \{0,1\}//p' "$0" >&2 && exit 2 ;;
  esac
done
if [ -z "${SOURCE_DATE_EPOCH-}" ]; then
  # An unpacked archive of the sources has no history, but its files have the time of the commit.
  SOURCE_DATE_EPOCH=$(git --git-dir="$root/.git" log -1 --format=%ct 2>/dev/null || stat -c %Y "$root/Cargo.toml")
fi
export SOURCE_DATE_EPOCH

# Prints an llvm-profdata of the same major version as the LLVM of rustc; another cannot read or write its profiles.
find_profdata() {
  local major candidate
  major=$(rustc -vV | sed -nE 's/^LLVM version: ([0-9]+).*/\1/p')
  for candidate in "$(rustc --print sysroot)/lib/rustlib/$target/bin/llvm-profdata" "llvm-profdata-$major" llvm-profdata; do
    if "$candidate" merge --version 2>/dev/null | grep "LLVM version $major\\." >/dev/null; then
      command -v "$candidate"
      return
    fi
  done
  local problem="there is no llvm-profdata of LLVM $major, which rustc uses" advice="run rustup component add llvm-tools"
  if [ "$requires_profile" = 1 ]; then
    echo "error: $problem: $advice" >&2
    return 1
  fi
  echo "warning: $problem, so the server is built without a profile and will need more CPU: $advice" >&2
}

if [ -z "$binary" ]; then
  # Static with the C library of this machine: since glibc 2.34 it looks up names in /etc/hosts and DNS without
  # other files; lookup.c keeps it to that. With --target, build scripts and macros stay dynamic, as they must.
  target=$(rustc -vV | sed -n 's/^host: //p')
  mkdir -p "$root/target/static"
  cc -O2 -c "$here/lookup.c" -o "$root/target/static/lookup.o"
  flags=(-Ctarget-feature=+crt-static "-Clink-arg=$root/target/static/lookup.o"
    "--remap-path-prefix=$root=/tetrarch" "--remap-path-prefix=${CARGO_HOME:-$HOME/.cargo}=/cargo")
  # build FLAG...: builds the server with further flags of the compiler.
  build() {
    local all=("${flags[@]}" "$@")
    (cd "$root" && CARGO_ENCODED_RUSTFLAGS=$(IFS=$'\x1f' && printf '%s' "${all[*]}") cargo build --locked --profile dist \
      --target "$target" --target-dir target/static -p tetrarch --bin tetrarch)
  }
  binary=$root/target/static/$target/dist/tetrarch
  profdata=''
  if [ -z "$profile" ] && [ "$trains" = 1 ]; then profdata=$(find_profdata); fi
  if [ -n "$profdata" ]; then
    raw=$root/target/static/raw-profiles profile=$root/target/static/tetrarch.profdata
    build "-Cprofile-generate=$raw"
    rm -rf "$raw" && mkdir "$raw"
    "$here/train.sh" "$binary" "$raw"
    "$profdata" merge --output "$profile" "$raw"/{plain,secure}-{1,2,3}.profraw
  fi
  if [ -n "$profile" ]; then
    # Cargo sees only the name of a profile, so that must change with its content.
    named=$root/target/static/$(sha256sum <"$profile" | cut -c1-16).profdata
    cp "$profile" "$named"
    flags+=("-Cprofile-use=$named")
  fi
  build
fi

version=$("$binary" --version)
if [[ ! $version =~ ^tetrarch\ ([0-9]+\.[0-9]+\.[0-9]+)$ ]]; then
  echo "error: $binary is \"$version\", which is no release of Tetrarch" >&2
  exit 1
fi
version=${BASH_REMATCH[1]}
machine=$(uname -m)
mkdir -p "$out"
work=$(mktemp -d "$out/work.XXXXXX")
trap 'rm -rf "$work"' EXIT

# Packs the content of a directory, with nothing in it that depends on who builds it and when.
pack() {
  tar --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" -C "$1" -c "${@:2}"
}

# Prints what the pages link to in the repository, such as the alert rules. A broken link is only reported.
linked_files() {
  (cd "$root" && grep -roP --include='*.md' '\]\(\K[^):#]+(?=[)#])' ./README.md docs | sed 's|[^/:]*:||' | sort -u |
    xargs -d '\n' realpath -e --relative-base=. | grep -v -E '^(/|\.$)' | sort -u) || true
}

# Copies the README, the manual and the files that they link to into a directory. All keep their paths, so
# that the links work.
copy_manual() {
  if [ ! -e "$work/manual.tar" ]; then
    { linked_files && printf '%s\n' README.md docs; } |
      tar -C "$root" -cf "$work/manual.tar" --hard-dereference --exclude={target,node_modules,__pycache__,'.?*'} -T -
  fi
  mkdir -p "$1"
  tar -C "$1" -xf "$work/manual.tar"
  chmod -R u=rwX,go=rX "$1"
}

# Files for other programs.
shared=("$here"/chart/files/{prometheus-rules.yaml,grafana-dashboard.json} "$here/kubernetes.yaml")

# --- the tarball ------------------------------------------------------------------------------------

name=tetrarch-$version-$machine-linux
tree=$work/$name
install -Dm 0755 "$binary" "$tree/tetrarch"
# Names of functions stay, for backtraces.
strip --strip-debug "$tree/tetrarch"
install -Dm 0644 -t "$tree" "$root/LICENSE" "$here/tetrarch.service" "${shared[@]}"
copy_manual "$tree"
# The settings of the service: its data directory, and otherwise the defaults.
"$binary" serve --print-config | sed 's/^#data_dir = /data_dir = /' >"$tree/tetrarch.toml"
grep -q '^data_dir = "/var/lib/tetrarch"$' "$tree/tetrarch.toml"
mkdir "$tree/completions"
"$binary" completions bash >"$tree/completions/tetrarch.bash"
"$binary" completions zsh >"$tree/completions/_tetrarch"
"$binary" completions fish >"$tree/completions/tetrarch.fish"
pack "$work" "$name" | gzip -n -$level >"$out/$name.tar.gz"
echo "$out/$name.tar.gz"

# --- the Debian package -----------------------------------------------------------------------------

if command -v dpkg-deb >/dev/null; then
  architecture=$(dpkg --print-architecture)
  deb=$work/deb
  install -Dm 0755 "$tree/tetrarch" "$deb/usr/bin/tetrarch"
  install -Dm 0644 "$tree/tetrarch.service" "$deb/usr/lib/systemd/system/tetrarch.service"
  install -Dm 0644 "$tree/tetrarch.toml" "$deb/usr/share/tetrarch/tetrarch.toml"
  install -Dm 0644 "$root/LICENSE" "$deb/usr/share/doc/tetrarch/copyright"
  copy_manual "$deb/usr/share/doc/tetrarch"
  # Not only beside the manual: minimal systems leave out /usr/share/doc.
  install -Dm 0644 -t "$deb/usr/share/tetrarch" "${shared[@]}"
  install -Dm 0644 "$tree/completions/tetrarch.bash" "$deb/usr/share/bash-completion/completions/tetrarch"
  install -Dm 0644 "$tree/completions/_tetrarch" "$deb/usr/share/zsh/vendor-completions/_tetrarch"
  install -Dm 0644 "$tree/completions/tetrarch.fish" "$deb/usr/share/fish/vendor_completions.d/tetrarch.fish"
  install -Dm 0755 -t "$deb/DEBIAN" "$here"/debian/*
  (cd "$deb" && find usr -type f | LC_ALL=C sort | xargs -d '\n' md5sum) >"$deb/DEBIAN/md5sums"
  needs=adduser
  if ldd "$binary" 2>/dev/null | grep -q 'libc\.so'; then needs+=", libc6, libgcc-s1"; fi
  cat >"$deb/DEBIAN/control" <<CONTROL
Package: tetrarch
Version: $version
Architecture: $architecture
Maintainer: Tetrarch developers <packages@tetrarch.invalid>
Installed-Size: $(du -sk --apparent-size --exclude=DEBIAN "$deb" | cut -f1)
Depends: $needs
Recommends: ca-certificates
Section: database
Priority: optional
Description: replicated key-value store over HTTP
 Every node leads a part of the writes, and each namespace chooses its
 consistency. The package has the server, as a service that begins as a
 cluster of one node, the command line, the manual, alert rules for
 Prometheus, and a dashboard for Grafana.
CONTROL
  chmod -R u=rwX,go=rX "$deb"
  file=$out/tetrarch_${version}_$architecture.deb
  dpkg-deb --root-owner-group -Zgzip -z$deb_level --build "$deb" "$file" >/dev/null
  echo "$file"
else
  echo "no Debian package: dpkg-deb is missing" >&2
fi

# --- the container image ----------------------------------------------------------------------------

if ldd "$binary" 2>/dev/null | grep -q 'libc\.so'; then
  echo "no container image: it needs a static binary, and $binary is dynamic" >&2
  exit 0
fi
image=$out/image
files=$work/image
rm -rf "$image"
mkdir -p "$files/etc"
install -Dm 0755 "$tree/tetrarch" "$files/usr/bin/tetrarch"
# For object stores with certificates of public authorities.
if [ -e /etc/ssl/certs/ca-certificates.crt ]; then
  install -Dm 0644 /etc/ssl/certs/ca-certificates.crt "$files/etc/ssl/certs/ca-certificates.crt"
fi
install -d -m 0700 "$files/data"
# `kv import` and `backup restore` need temporary files.
install -d -m 1777 "$files/tmp"
mkdir "$image"
sed -n 's|^COPY --from=build .*|ADD root.tar /|; /^# The image has/,$p' "$here/Dockerfile" >"$image/Dockerfile"
pack "$files" etc tmp usr >"$image/root.tar"
tar --mtime="@$SOURCE_DATE_EPOCH" --owner=7101 --group=7101 --numeric-owner -C "$files" -rf "$image/root.tar" data
echo "$image"
for tool in "${builders[@]}"; do
  if command -v "$tool" >/dev/null && "$tool" info >/dev/null 2>&1; then
    "$tool" build -t "tetrarch:$version" "$image"
    exit 0
  fi
done
echo "no container image was built: \`docker build -t tetrarch:$version $image\` builds it, as do buildah and podman" >&2
