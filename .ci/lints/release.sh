#!/usr/bin/env bash
# Checks the licences and sources of the dependencies (.deny.toml), and the hosted workflow. Installs cargo-deny and
# actionlint once if the machine lacks one: from conda-forge with micromamba, or else from their makers' releases.
set -euo pipefail
cd "$(dirname "$0")/../.."

readonly DENY=0.19.0 ACTIONLINT=1.7.12
tools=${XDG_CACHE_HOME:-$HOME/.cache}/tetrarch/deny-$DENY-actionlint-$ACTIONLINT

# download REPOSITORY ARCHIVE FILE: unpacks one program of a release on GitHub.
download() {
  mkdir -p "$tools/bin"
  curl -fsSL --retry 3 "https://github.com/$1/releases/download/$2" | tar -xz -C "$tools/bin" --transform 's,.*/,,' "$3"
}

install_tools() {
  rm -rf "$tools"
  if command -v micromamba >/dev/null; then
    micromamba create --quiet --yes --prefix "$tools" --channel conda-forge "cargo-deny=$DENY" "actionlint=$ACTIONLINT"
  else
    local deny machine
    deny=cargo-deny-$DENY-$(uname -m)-unknown-linux-musl
    machine=$(uname -m | sed 's/x86_64/amd64/; s/aarch64/arm64/')
    download EmbarkStudios/cargo-deny "$DENY/$deny.tar.gz" "$deny/cargo-deny"
    download rhysd/actionlint "v$ACTIONLINT/actionlint_${ACTIONLINT}_linux_$machine.tar.gz" actionlint
  fi
  touch "$tools/complete"
}

if ! hash cargo-deny actionlint 2>/dev/null; then
  [ -e "$tools/complete" ] || install_tools
  PATH=$tools/bin:$PATH
fi

status=0
cargo-deny --workspace --locked check licenses sources || status=1
actionlint .github/workflows/*.yml || status=1
exit "$status"
