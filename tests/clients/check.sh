#!/usr/bin/env bash
# Runs the checks of the Python and TypeScript clients that need no server: unit tests, types, lints, and an install of
# the last commit from a git URL. Needs Python with venv, flake8 and npm. install.sh has checked TypeScript's types.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=.ci/lints/tools.sh
. .ci/lints/tools.sh
installed=$(tests/clients/install.sh)
python=$installed/venv/bin/python
# ESLint reads only the files below its configuration.
scratch=$(mktemp -d -p "$tools")
trap 'rm -rf "$scratch"' EXIT
unset "${!TETRARCH_@}"
export PYTHONDONTWRITEBYTECODE=1
status=0

# check NAME COMMAND...: runs a command, and shows its output if it fails.
check() {
  local TIMEFORMAT="$1: %1R s, CPU %1U + %1S s"
  if ! { time timeout --verbose 10m "${@:2}" >"$scratch/output" 2>&1; }; then
    cat "$scratch/output"
    echo "RESULT: $1 failed"
    status=1
  fi
}

# shellcheck disable=SC2016 # The backquotes are Markdown's.
sed -n '/^```python$/,/^```$/{/^```/!p}' docs/guides/python-client.md >"$scratch/guide.py"
cp -r src/clients/typescript/{src,test} "$scratch"
cp tests/clients/*.mjs "$scratch/test"

# Not `unittest discover`, which passes if it finds no tests.
unit_tests=(src/clients/python/tests/test_*.py)
check "unit tests of Python" env -C src/clients/python/tests "$python" -m unittest "${unit_tests[@]##*/}"
check "types of Python" mypy --strict --python-version 3.11 --python-executable "$python" \
  --cache-dir "$installed/mypy" src/clients/python/{tetrarch,tests} docs/examples/python tests/clients/recipes.py \
  "$scratch/guide.py"
check "lints of Python" flake8 --max-line-length 120 src/clients/python/{tetrarch,tests}
check "install from git" "$python" -m pip install --disable-pip-version-check --no-deps --no-build-isolation \
  --target "$scratch/git" "git+file://$PWD#subdirectory=src/clients/python"
check "import of that install" env -C "$scratch/git" "$python" -c 'import tetrarch; open("tetrarch/py.typed").close()'
check "unit tests of TypeScript" env -C "$installed/typescript" node --test "$installed"/typescript/build/test/*.test.js
check "package of TypeScript" env -C "$installed/typescript" node --test build/test/package.js
check "lints of TypeScript" env -C "$tools" eslint "$scratch"/{src,test}
exit "$status"
