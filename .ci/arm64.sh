#!/usr/bin/env bash
# Cross-builds the program for arm64 on Debian, and runs it under QEMU on data that an x86-64 program wrote.
# Usage: .ci/arm64.sh PROGRAM [PROFILE], where PROGRAM is a build for this machine. The default profile is release.
set -euo pipefail
native=$(realpath "$1")
profile=${2:-release}
cd "$(dirname "$0")/.."
triple=aarch64-unknown-linux-gnu
target=${CARGO_TARGET_DIR:-$PWD/target}

if ! command -v aarch64-linux-gnu-gcc >/dev/null || ! command -v qemu-aarch64 >/dev/null; then
    root=()
    ((EUID == 0)) || root=(sudo)
    "${root[@]}" apt-get update -qq
    "${root[@]}" apt-get install -qq --no-install-recommends gcc-aarch64-linux-gnu libc6-dev-arm64-cross qemu-user >/dev/null
fi
# Without `rustup target add`, the compiler and its standard library come from conda-forge.
if [[ ! -d $(rustc --print sysroot)/lib/rustlib/$triple ]]; then
    tools=$target/ci-arm64
    [[ -d $tools ]] || micromamba create --quiet --yes --prefix "$tools" --channel conda-forge \
        rust=1.94.0 "rust-std-$triple=1.94.0"
    export RUSTC=$tools/bin/rustc CARGO_TARGET_X86_64_UNKNOWN_LINUX_GNU_LINKER=cc
fi
CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc \
    cargo build --locked --profile "$profile" --target "$triple" -p odgm
built=$target/$triple/${profile/#dev/debug}/odgm

ODGM=$native ODGM_ARM64=$built PYTHONPATH=node/python/tests:node/python/src python3 -m pytest -q .ci/test_arm64.py
echo "the program for arm64 is $built"
