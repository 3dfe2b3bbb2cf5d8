#!/usr/bin/env bash
# Checks the types of the Python programs and of the page, and lints JavaScript and TypeScript. Of the page it checks the
# files with the line `// @ts-check`, which every new one has. Installs the tools once; needs Python with venv, and npm.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=.ci/lints/tools.sh
. .ci/lints/tools.sh

MYPYPATH=tests/kit mypy --strict --cache-dir "$tools/cache" \
  tests/measure/{advice,benchmarks,compare_builds,maxima,memory,overload,regions,scale}.py tests/released/*.py

# ESLint reads only the files below its configuration, which must be beside its packages.
rm -rf "${tools:?}"/{page,clients}
mkdir "$tools"/{page,clients}
cp src/http/ui/*.js "$tools/page"
cp docs/examples/generated/*.ts tests/clients/*.ts "$tools/clients"
cd "$tools"
tsc --allowJs --noEmit --strict false --noImplicitAny --skipLibCheck --target esnext --lib esnext,dom page/*.js
grep -lx '// @ts-check' page/*.js | xargs eslint eslint.config.js clients
