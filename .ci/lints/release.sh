#!/usr/bin/env bash
# Checks the licences and sources of the dependencies (.deny.toml), the hosted workflows and the Helm chart. Installs
# its tools once if the machine lacks one: from conda-forge with micromamba, or else from their makers' releases.
set -euo pipefail
cd "$(dirname "$0")/../.."

readonly DENY=0.19.0 ACTIONLINT=1.7.12 HELM=4.2.0
tools=${XDG_CACHE_HOME:-$HOME/.cache}/tetrarch/deny-$DENY-actionlint-$ACTIONLINT-helm-$HELM

# download URL FILE: unpacks one program of an archive.
download() {
  mkdir -p "$tools/bin"
  curl -fsSL --retry 3 "$1" | tar -xz -C "$tools/bin" --transform 's,.*/,,' "$2"
}

install_tools() {
  rm -rf "$tools"
  if command -v micromamba >/dev/null; then
    micromamba create --quiet --yes --prefix "$tools" --channel conda-forge "cargo-deny=$DENY" "actionlint=$ACTIONLINT" \
      "kubernetes-helm=$HELM"
  else
    local deny machine
    deny=cargo-deny-$DENY-$(uname -m)-unknown-linux-musl
    machine=$(uname -m | sed 's/x86_64/amd64/; s/aarch64/arm64/')
    download "https://github.com/EmbarkStudios/cargo-deny/releases/download/$DENY/$deny.tar.gz" "$deny/cargo-deny"
    download "https://github.com/rhysd/actionlint/releases/download/v$ACTIONLINT/actionlint_${ACTIONLINT}_linux_$machine.tar.gz" \
      actionlint
    download "https://get.helm.sh/helm-v$HELM-linux-$machine.tar.gz" "linux-$machine/helm"
  fi
  touch "$tools/complete"
}

if ! hash cargo-deny actionlint helm 2>/dev/null; then
  [ -e "$tools/complete" ] || install_tools
  PATH=$tools/bin:$PATH
fi
# With arguments, it runs them as a command with those tools instead.
[ $# -eq 0 ] || exec "$@"

status=0
cargo-deny --workspace --locked check licenses sources || status=1
actionlint .github/workflows/*.yml || status=1
helm lint --strict src/packaging/chart --set image.repository=tetrarch,tls.enabled=true,tokens.enabled=true \
  --set backups.to=s3://bucket,etcd.namespace=config,monitoring.enabled=true,monitoring.dashboard=true || status=1
src/packaging/manifest.sh | diff src/packaging/kubernetes.yaml - || status=1
exit "$status"
