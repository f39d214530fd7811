#!/usr/bin/env bash
# install.sh TARGET: installs odgm as a Rust user does, from the URL of the repository, and checks the packages for crates.io.
# Then starts the program, and runs the client of docs/build/rust.md as a separate project. Tests only what is committed.
set -euo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)
export CARGO_TARGET_DIR
CARGO_TARGET_DIR=$(realpath -m "$1")
if ! git -C "$root" rev-parse --verify --quiet HEAD >/dev/null; then
    echo "no git repository here: not tried"
    exit 0
fi
work=$(mktemp -d)
node=
trap '[[ -z $node ]] || { kill "$node" && wait "$node"; } || true; rm -rf "$work"' EXIT

cd "$work"
# The workspace optimizes some crates for its tests, which would only slow this build down.
unoptimized=()
for package in tokio zenoh{,-transport,-protocol,-codec} odgm-{storage,transport,shard-protocol,shard-state,shard-server}; do
    unoptimized+=(--config "profile.dev.package.$package.opt-level=0")
done
cargo install --quiet --locked --debug --git "file://$root" --root from-git odgm "${unoptimized[@]}"
from-git/bin/odgm --version
"$root/.ci/install-python.sh" "$work/from-git/bin/odgm"

git clone --quiet "$root" clone
rm -f "$CARGO_TARGET_DIR"/package/*.crate
cargo package --quiet --locked --workspace --exclude odgm-examples --exclude odgm-features --no-verify --manifest-path clone/Cargo.toml
mkdir packages
# The packages are not in a registry, so they find each other through patches.
settings=()
for package in "$CARGO_TARGET_DIR"/package/*.crate; do
    # The files of a package have a fixed time, by which cargo would consider an earlier check current.
    tar --touch -xzf "$package" -C packages
    directory=$(basename "$package" .crate)
    [[ ${directory%-*} == odgm ]] || settings+=(--config "patch.crates-io.${directory%-*}.path='$work/packages/$directory'")
done
# With the features, versions and profiles of the repository, only the packages themselves are compiled.
cargo new --quiet --lib packages/odgm-libraries
cargo add --quiet --manifest-path packages/odgm-libraries/Cargo.toml --path clone/node/features
{
    echo 'workspace = { resolver = "3", members = ["odgm-*"] }'
    sed -n '/^\[profile/,$p' clone/Cargo.toml
} >packages/Cargo.toml
cp clone/Cargo.lock packages
cargo check --quiet --workspace --manifest-path packages/Cargo.toml "${settings[@]}"

cargo new --quiet first
cd first
# With these settings, the project reuses libraries of the other builds.
export CARGO_PROFILE_DEV_DEBUG=false
grep -e '^\[profile.dev.package\]' -e '^"\*" =' ../clone/Cargo.toml >>Cargo.toml
cargo add --quiet odgm --git "file://$root" --no-default-features
cargo add --quiet tokio --features full
awk '/^```$/ && code {exit} code {print} /^```rust/ {code = 1}' "$root/docs/build/rust.md" >src/main.rs
cargo build --quiet
(cd .. && exec from-git/bin/odgm start 2>node.log) &
node=$!
until curl --silent --fail --noproxy '*' http://127.0.0.1:8090/readyz; do kill -0 "$node" && sleep 0.2 || exit 1; done
told=$(cargo run --quiet)
echo "$told"
[[ $told == "hello at revision "* ]]
