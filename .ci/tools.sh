# shellcheck shell=bash
# Installs the tools of the checks, each in a directory of the cache. The other scripts source this file.
cache=$(realpath -m "${ODGM_CI_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/odgm-ci}")
tools=$cache/tools
mkdir -p "$tools"

# cached NAME COMMAND...: lets the command create $tools/NAME, unless the same command has completed that before.
cached() (
    directory=${tools:?}/$1
    shift
    exec 9>"$directory.lock"
    flock 9
    if [[ ! -f $directory/.installed || $(<"$directory/.installed") != "$*" ]]; then
        rm -f "$directory/.installed"
        rm -rf "$directory"
        "$@" || exit
        echo "$*" >"$directory/.installed"
    fi
)

# conda_forge NAME PACKAGE...
conda_forge() {
    cached "$1" flock "$tools/micromamba.lock" \
        micromamba create --quiet --yes --prefix "$tools/$1" --channel conda-forge "${@:2}"
}

# cross_compiler TARGET: for a machine without `rustup target add`, selects the newest compiler for which conda-forge has
# the standard library of the target. It can be older than `rust-version`, so cargo needs the flags in `cross_flags`.
cross_flags=()
cross_compiler() {
    # Early packages of the library do not name their compiler, so the solver would pair them with the newest one.
    conda_forge "rust-$1" rust "rust-std-$1>=1.90"
    export RUSTC=$tools/rust-$1/bin/rustc "CARGO_TARGET_$(uname -m | tr '[:lower:]' '[:upper:]')_UNKNOWN_LINUX_GNU_LINKER=cc"
    # shellcheck disable=SC2034 # The scripts that source this file read it.
    cross_flags=(--ignore-rust-version)
    echo "compiling for $1 with $("$RUSTC" --version)"
}

# program NAME PACKAGE: puts a program on the PATH, unless the machine has it.
program() {
    if ! command -v "$1" >/dev/null; then
        conda_forge "$@"
        PATH=$PATH:$tools/$1/bin
    fi
}

# virtual_environment NAME PACKAGE...: also puts its programs on the PATH.
virtual_environment() {
    local interpreter
    interpreter=$(python3 -c 'import os, sys; print(os.path.realpath(sys.executable))')
    cached "$1" create_virtual_environment "$interpreter" "$tools/$1" "${@:2}"
    PATH=$tools/$1/bin:$PATH
}
create_virtual_environment() { "$1" -m venv "$2" && "$2/bin/pip" install --quiet --disable-pip-version-check "${@:3}"; }

# debian PROGRAM[:PACKAGE]...: installs the packages of the missing programs in the system. An absolute path can name
# any other file.
debian() (
    missing=()
    for name; do
        [[ $name == /* && -e ${name%:*} ]] || command -v "${name%:*}" >/dev/null || missing+=("${name#*:}")
    done
    ((${#missing[@]})) || exit 0
    as_root=(flock --close "$tools/apt.lock")
    ((EUID == 0)) || as_root+=(sudo)
    "${as_root[@]}" apt-get update -qq
    "${as_root[@]}" env DEBIAN_FRONTEND=noninteractive apt-get install -qq --no-install-recommends \
        -o DPkg::Lock::Timeout=300 "${missing[@]}" >/dev/null
)
