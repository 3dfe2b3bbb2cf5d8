#!/usr/bin/env bash
# Prints kubernetes.yaml, the manifest for those who do not use Helm. It needs helm.
#
#   src/packaging/manifest.sh >src/packaging/kubernetes.yaml
set -euo pipefail
cat <<'HEADER'
# A cluster of three or more nodes. Read docs/guides/kubernetes.md first. manifest.sh generates it from the Helm chart.
#
# A new cluster, which requires TLS and tokens:
#   tetrarch secret create cluster.secret
#   kubectl create secret generic tetrarch-cluster-secret --from-file=cluster.secret
#   kubectl apply -f kubernetes.yaml
#   kubectl scale statefulset tetrarch --replicas=3
# Do not apply it to a cluster without that Secret: see "Secure an open cluster" in the guide.
HEADER
helm template tetrarch "$(dirname "$0")/chart" --set image.repository=YOUR-REGISTRY/tetrarch,nodes=0 |
  sed '1d; /^# Source: /d; /^$/d'
