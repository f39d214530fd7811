#!/usr/bin/env bash
# Cross-builds the program for arm64 on Debian, and runs it under QEMU on data that an x86-64 program wrote.
# Usage: .ci/arm64.sh PROGRAM [PROFILE], where PROGRAM is a build for this machine. The default profile is release.
set -euo pipefail
native=$(realpath "$1")
profile=${2:-release}
cd "$(dirname "$0")/.."
source .ci/tools.sh
triple=aarch64-unknown-linux-gnu
target=${CARGO_TARGET_DIR:-$PWD/target}

debian aarch64-linux-gnu-gcc:gcc-aarch64-linux-gnu /usr/aarch64-linux-gnu/include/stdio.h:libc6-dev-arm64-cross \
    qemu-aarch64:qemu-user
[[ -d $(rustc --print sysroot)/lib/rustlib/$triple ]] || cross_compiler "$triple"
CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc \
    cargo build --locked "${cross_flags[@]}" --profile "$profile" --target "$triple" -p odgm
built=$target/$triple/${profile/#dev/debug}/odgm

ODGM=$native ODGM_ARM64=$built python3 -m pytest -q node/tests/test_arm64.py
echo "the program for arm64 is $built"
