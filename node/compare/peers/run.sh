#!/usr/bin/env bash
# Starts three nodes each of odgm, etcd and NATS on this machine, runs the same load against each in turn, and prints a table.
# run.sh [data directory, by default a new temporary directory]
# Needs etcd, nats-server 2.10 or later, and protoc (Debian 13: etcd-server, nats-server, protobuf-compiler). ODGM is the path of the binary.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
root=$here/../../..
export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$root/target} ODGM=${ODGM:-$root/target/release/odgm}
[[ -x $ODGM ]] || cargo build --release --locked -p odgm --manifest-path "$root/Cargo.toml"
ODGM=$(realpath "$ODGM")
cargo build --release --locked --manifest-path "$here/Cargo.toml"
load=$CARGO_TARGET_DIR/release/odgm-peers
data=$(realpath "${1:-$(mktemp -d)}")
cd "$data"

pids=()
trap 'kill -TERM "${pids[@]}" 2>/dev/null; wait' EXIT

"$root/examples/three-nodes/run.sh" "$data/odgm" >odgm.log 2>&1 &
pids+=($!)

peers=etcd-0=http://127.0.0.1:12380,etcd-1=http://127.0.0.1:12480,etcd-2=http://127.0.0.1:12580
for n in 0 1 2; do
    client=http://127.0.0.1:12$((n + 3))79 peer=http://127.0.0.1:12$((n + 3))80
    etcd --name "etcd-$n" --data-dir "$data/etcd-$n" --initial-cluster "$peers" \
        --listen-client-urls "$client" --advertise-client-urls "$client" \
        --listen-peer-urls "$peer" --initial-advertise-peer-urls "$peer" >"etcd-$n.log" 2>&1 &
    pids+=($!)
done

nats() { # the first two digits of the ports, and the sync interval
    local n routes=nats://127.0.0.1:${1}223,nats://127.0.0.1:${1}323,nats://127.0.0.1:${1}423
    echo "jetstream { sync_interval: \"$2\" }" >"nats-$2.conf"
    for n in 2 3 4; do
        nats-server --config "nats-$2.conf" --name "nats-$n" --store_dir "$data/nats-$2-$n" \
            --addr 127.0.0.1 --port "$1${n}22" --cluster_name "nats-$2" --cluster "nats://127.0.0.1:$1${n}23" \
            --routes "$routes" >"nats-$2-$n.log" 2>&1 &
        pids+=($!)
    done
}
nats 14 2m
nats 15 always

"$ODGM" --timeout 60s collection create bench --partitions 1 --replicas 3
sleep 5 # wait for the other systems to elect leaders
"$load"
