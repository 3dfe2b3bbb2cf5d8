#!/usr/bin/env bash
# Builds a wheel and an npm tarball of the clients, installs them outside the checkout, and prints the directory:
#
#   venv/        Python with the wheel installed
#   typescript/  a copy of the TypeScript package, with its compiled tests in build/test
#   node/        a project with the tarball installed, and the conformance driver as driver.mjs
#
#   tests/clients/install.sh [python|typescript [COMMIT]]    needs Python with venv, and npm; repeats only changes
set -euo pipefail
[[ $* =~ ^((python|typescript)( [0-9a-f]+)?)?$ ]] || { sed -n '2,8s/^# \{0,1\}//p' "$0" >&2; exit 2; }
sources=$(realpath "$(dirname "$0")/../../src/clients")
script=$(realpath "$0")
# Each checkout has its own directory, so that it does not replace the packages that another one is testing.
directory=${XDG_CACHE_HOME:-$HOME/.cache}/tetrarch/clients-${2:-$(cksum <<<"$sources" | tr ' ' -)}
export PIP_QUIET=1 PIP_DISABLE_PIP_VERSION_CHECK=1
export npm_config_{audit,fund,update_notifier}=false npm_config_{ignore_scripts,prefer_offline}=true

# archive PATH: prints sources as a tar archive that depends only on their names and contents.
archive() {
  tar --create --directory "$sources" --sort=name --mtime=2000-01-01 \
    --exclude={node_modules,dist,build,.venv,__pycache__,.mypy_cache,'*.tgz'} "$1"
}

# if_changed PATH FUNCTION: calls the function unless it has succeeded with these sources before.
if_changed() {
  local sum
  sum=$({ archive "$1" && cat "$script"; } | cksum)
  [ "$sum" != "$(cat "$2.sum" 2>/dev/null)" ] || return 0
  rm -f "$2.sum"
  "$2"
  echo "$sum" >"$2.sum"
}

python_dependencies() {
  python3 -m venv --clear venv
  venv/bin/pip install --requirement python/requirements-dev.txt
}

python_package() {
  rm -rf python
  archive python | tar --extract
  if_changed python/requirements-dev.txt python_dependencies
  venv/bin/pip wheel --no-deps --no-build-isolation --wheel-dir python/dist ./python
  venv/bin/pip install --no-deps --force-reinstall python/dist/*.whl
}

typescript_dependencies() {
  (cd typescript && npm ci)
}

typescript_package() {
  rm -rf node
  mkdir -p node typescript
  find typescript -mindepth 1 -maxdepth 1 ! -name node_modules -exec rm -rf {} +
  archive typescript | tar --extract
  if_changed typescript/package-lock.json typescript_dependencies
  (cd typescript && npm pack --silent --ignore-scripts=false && node_modules/.bin/tsc -p tsconfig.test.json)
  echo '{"private": true, "type": "module"}' >node/package.json
  (cd node && npm install ../typescript/tetrarch-*.tgz)
  cp typescript/build/test/driver.js node/driver.mjs
}

mkdir -p "$directory"
cd "$directory"
exec 9>lock
flock 9
if [ $# = 2 ]; then
  git -C "$sources/../.." archive --prefix=sources/ "$2:src/clients" | tar --extract
  sources=$directory/sources
fi
for language in ${1:-python typescript}; do
  if_changed "$language" "${language}_package" >&2
done
echo "$directory"
