#!/usr/bin/env bash
# Installs the C++ client, builds its test programs and the blocks of docs/build/cpp.md against that copy, and runs
# clang-tidy. The programs are left in DIRECTORY/build. LIBRARIES is the prefix of zenoh-c and nlohmann_json.
# `cpp_drivers` in .ci/run lists the files that this script reads, and calls it when one of them has changed.
set -euo pipefail
libraries=$(realpath -e "${2:?usage: .ci/cpp.sh DIRECTORY LIBRARIES}")
work=$(realpath -m "$1")
mkdir "$work"
cd "$(dirname "$0")/.."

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
