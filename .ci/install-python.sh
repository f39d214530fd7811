#!/usr/bin/env bash
# install-python.sh PROGRAM: installs the Python package on Python 3.10 outside the checkout, from the URL of the
# repository and from a wheel. Then runs its manual against a node. Tests only what is committed.
set -euo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)
# shellcheck source=.ci/tools.sh
source "$root/.ci/tools.sh"
conda_forge python310 python=3.10 pip
python=$tools/python310/bin/python
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
unset PYTHONPATH
"$python" -m venv --without-pip venv
pip() { "$python" -m pip --python venv/bin/python --quiet --disable-pip-version-check "$@"; }

pip install --no-compile "git+file://$root#subdirectory=node/python" eclipse-zenoh==1.10.2
venv/bin/python -c 'import odgm.aio'
pip uninstall --yes odgm

git -C "$root" archive HEAD node/{python,tests/support,conftest.py,pytest.ini} docs | tar -x
pip wheel --no-deps ./node/python
rm -r node/python/src
pip install --no-compile odgm-*.whl pytest pytest-xdist --constraint "$root/node/tests/requirements.txt"
ODGM=$1 venv/bin/python -m pytest -q node/python/tests/test_documents.py -k manual
