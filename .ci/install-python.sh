#!/usr/bin/env bash
# install-python.sh TARGET PROGRAM: installs the Python package on Python 3.10 outside the checkout, from the URL of the
# repository and from a wheel. Then runs its manual against a node. Tests only what is committed.
set -euo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)
tools=$1/ci-python310
[[ -x $tools/bin/python ]] || micromamba create --quiet --yes --prefix "$tools" --channel conda-forge python=3.10 pip
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
unset PYTHONPATH
"$tools/bin/python" -m venv --without-pip venv
pip() { "$tools/bin/python" -m pip --python venv/bin/python --quiet --disable-pip-version-check "$@"; }

pip install --no-compile "git+file://$root#subdirectory=node/python" eclipse-zenoh==1.10.2
venv/bin/python -c 'import odgm.aio'
pip uninstall --yes odgm

git -C "$root" archive HEAD node/python docs | tar -x
pip wheel --no-deps ./node/python
rm -r node/python/src
pip install --no-compile odgm-*.whl pytest==9.2.0
ODGM=$2 venv/bin/python -m pytest -q node/python/tests/test_documents.py -k manual
