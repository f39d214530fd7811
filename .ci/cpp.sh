#!/usr/bin/env bash
# Checks the C++ client: installs it, builds its tests and the blocks of docs/build/cpp.md against that copy, runs clang-tidy,
# and tests with the address and the thread sanitizer. Needs g++, make, micromamba, and a python with pytest and
# eclipse-zenoh on the PATH, as in .ci/run. The test of all workers also needs examples/worker in the directory of PROGRAM.
set -euo pipefail
program=$(realpath -e "${1:?usage: .ci/cpp.sh PROGRAM [PYTEST_ARGUMENT...]}")
cd "$(dirname "$0")/.."
packages=(libzenohc=1.7.2 nlohmann_json=3.12.0)
libraries=$(realpath -m "${CARGO_TARGET_DIR:-target}")/ci-cpp-$(cksum <<<"${packages[*]}" | cut -d' ' -f1)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

if ! command -v cmake >/dev/null || ! command -v clang-tidy-14 >/dev/null; then
    root=()
    ((EUID == 0)) || root=(sudo)
    "${root[@]}" apt-get update -qq
    "${root[@]}" env DEBIAN_FRONTEND=noninteractive apt-get install -qq --no-install-recommends \
        -o DPkg::Lock::Timeout=300 cmake clang-tidy-14 >/dev/null
fi
if [[ ! -e $libraries/lib/libzenohc.so ]]; then
    # Their dependencies would replace the C++ runtime of the compiler.
    micromamba create --quiet --yes --prefix "$libraries" --channel conda-forge --no-deps "${packages[@]}"
fi

export CMAKE_PREFIX_PATH=$work/installed:$libraries
cmake -S node/cpp -B "$work/package" >/dev/null
cmake --install "$work/package" --prefix "$work/installed" >/dev/null

# The first block of the page becomes a function that connects to the test's node. The others form one function body.
cp node/cpp/.clang-tidy node/cpp/tests/{CMakeLists.txt,driver.cpp} examples/workers/worker.cpp "$work"
awk -v work="$work" '/^```$/ {file = ""} file {print >file}
    /^```cpp$/ {file = work (blocks++ ? "/manual.inc" : "/example.inc")}' docs/build/cpp.md
sed -i 's/^int main()/inline void example(const std::string\& endpoint)/; s/"localhost:7447"/endpoint/' "$work/example.inc"
cmake -S "$work" -B "$work/build" >/dev/null
cmake --build "$work/build" --parallel 2
printf '%s\0' "$work"/*.cpp | xargs -0 -n 1 -P 2 clang-tidy-14 --quiet -p "$work/build"

CPP_DRIVERS=$work/build ODGM=$program PYTHONPATH=node/python/tests:node/python/src \
    python -m pytest -q node/cpp/tests "${@:2}"
