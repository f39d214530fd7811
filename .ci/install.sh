#!/usr/bin/env bash
# install.sh TARGET: installs odgm as a Rust user does, from the URL of the repository and from the packages for crates.io.
# Then starts the program, and runs the client of docs/first-steps.md as a separate project. Tests only what is committed.
set -euo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)
export CARGO_TARGET_DIR=$1
if ! git -C "$root" rev-parse --verify --quiet HEAD >/dev/null; then
    echo "no git repository here: not tried"
    exit 0
fi
work=$(mktemp -d)
node=
trap '[[ -z $node ]] || { kill "$node" && wait "$node"; } || true; rm -rf "$work"' EXIT

cd "$work"
cargo install --quiet --locked --debug --git "file://$root" --root from-git odgm
from-git/bin/odgm --version

git clone --quiet "$root" clone
rm -f "$CARGO_TARGET_DIR"/package/*.crate
cargo package --quiet --locked --workspace --exclude odgm-examples --no-verify --manifest-path clone/Cargo.toml
mkdir packages
# The packages are not in a registry, so they find each other through patches. The profile is the workspace's, so that
# the dependencies are not built again.
settings=(--config 'profile.dev.debug="line-tables-only"' --config 'profile.dev.package."*".debug=false')
for package in "$CARGO_TARGET_DIR"/package/*.crate; do
    tar -xzf "$package" -C packages
    directory=$(basename "$package" .crate)
    [[ ${directory%-*} == odgm ]] || settings+=(--config "patch.crates-io.${directory%-*}.path='$work/packages/$directory'")
done
cargo install --quiet --locked --debug --path packages/odgm-[0-9]* --root . "${settings[@]}"
bin/odgm start 2>node.log &
node=$!

cargo new --quiet first
cd first
cargo add --quiet odgm --git "file://$root" --no-default-features
cargo add --quiet tokio --features full
awk '/^### With the client of odgm/ {here = 1} here && /^```$/ && code {exit} code {print} here && /^```rust/ {code = 1}' \
    "$root/docs/first-steps.md" >src/main.rs
told=$(cargo run --quiet)
echo "$told"
[[ $told == "hello at revision "* ]]
