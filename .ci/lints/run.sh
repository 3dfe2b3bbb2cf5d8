#!/usr/bin/env bash
# Checks the types of the Python programs and of the page, and lints JavaScript and TypeScript. Of the page it checks the
# files with the line `// @ts-check`, which every new one has. Installs the tools once; needs Python with venv, and npm.
set -euo pipefail
here=$(realpath "$(dirname "$0")")
cd "$here/../.."

mypy=$(grep '^mypy==' tests/clients/requirements.txt)
tools=${XDG_CACHE_HOME:-$HOME/.cache}/tetrarch/lints-$(cat "$here/package-lock.json" - <<<"$mypy" | cksum | tr ' ' -)
if [ ! -e "$tools/complete" ]; then
  python3 -m venv "$tools"
  "$tools/bin/pip" install --quiet --disable-pip-version-check "$mypy"
  cp "$here"/package{,-lock}.json "$tools"
  (cd "$tools" && npm ci --ignore-scripts --no-audit --no-fund)
  touch "$tools/complete"
fi
PATH=$tools/bin:$tools/node_modules/.bin:$PATH

mypy --strict --cache-dir "$tools/cache" docs/examples/python tests/modes_chart.py tests/compare_builds.py

# ESLint reads only the files below its configuration, which must be beside its packages.
rm -rf "${tools:?}"/{page,clients}
mkdir "$tools"/{page,clients}
cp src/http/ui/*.js "$tools/page"
cp docs/examples/generated/*.ts tests/clients/*.ts "$tools/clients"
cp "$here/eslint.config.js" "$tools"
cd "$tools"
tsc --allowJs --noEmit --noImplicitAny --skipLibCheck --target es2023 --lib es2023,dom,dom.iterable page/*.js
grep -lx '// @ts-check' page/*.js | xargs eslint eslint.config.js clients
