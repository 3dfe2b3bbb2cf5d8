# shellcheck shell=bash
# Installs mypy, tsc and ESLint once into `$tools`, and adds them to PATH. Source it in the root of the repository.

mypy=$(grep '^mypy==' tests/clients/requirements.txt)
tools=${XDG_CACHE_HOME:-$HOME/.cache}/tetrarch/lints-$(cat .ci/lints/package-lock.json - <<<"$mypy" | cksum | tr ' ' -)
if [ ! -e "$tools/complete" ]; then
  python3 -m venv "$tools"
  "$tools/bin/pip" install --quiet --disable-pip-version-check "$mypy"
  cp .ci/lints/package{,-lock}.json "$tools"
  (cd "$tools" && npm ci --ignore-scripts --no-audit --no-fund)
  touch "$tools/complete"
fi
PATH=$tools/bin:$tools/node_modules/.bin:$PATH
cp .ci/lints/eslint.config.js "$tools"
