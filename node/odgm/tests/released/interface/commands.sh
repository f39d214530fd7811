#!/bin/sh
# commands.sh PROGRAM ENDPOINT OUT: every command as scripts call it, on a fresh node odgm-0 with a collection "default".
# Leaves OUT/NAME.out, what it printed, and OUT/NAME.exit.
odgm=$1 connect=$2 out=$3
run() {
    name=$1
    shift
    "$odgm" "$@" --connect "$connect" --timeout 30s -o json >"$out/$name.out" 2>"$out/$name.err"
    echo $? >"$out/$name.exit"
}
cd "$out" || exit 1
printf 'from a file' >value
printf '{"if":[{"object":"alice","value":"hello"}],"then":[{"put":{"object":"alice","value":"txn"}}],"else":[]}' >txn.json
printf '{"partitions":1,"replicas":1,"replication":"raft","indexes":[{"name":"age","path":"/age"}]}' >people.json
printf '{"events":{"enabled":false}}' >update.json
run put put default/alice hello --encoding text/plain --rid r1 --if-absent
run put-exists put default/alice hello --if-absent
run put-present put default/alice hello --ttl 1h --if-present
run put-revision put default/alice hello --if-revision 2
run put-conflict put default/alice hello --if-revision 2
run put-file put default/file --file value
echo stdin | run put-stdin put default/stdin -
run put-entry put default/alice/email a@example.org
run get get default/alice default/file --cons linearizable
run get-local get default/alice --cons local
run get-absent get default/nobody
"$odgm" get default/file --raw --connect "$connect" >raw.out && cmp -s value raw.out
echo $? >raw.exit
run increment increment default/visits --by 2 --rid r2
run touch touch default/alice --ttl none --rid r3
run txn txn default --file txn.json --rid r4
run list list default
run list-values list 'default/a$*' --values --limit 1 --cons local
run list-entries list default/alice
run list-count list default --count
run watch watch default --from 1 --count 3
run meta meta default
run create collection create people --file people.json
run create-flags collection create more --partitions 1 --replicas 1 --replication none
run put-people put people/p30 '{"age":30}' --encoding application/json
run list-eq list people --index age --eq 30
run list-range list people --index age --ge 20 --lt 40
run update collection update people --file update.json
run collections collection list
run describe collection describe people
run cluster cluster status
run nodes node list
run drain node drain odgm-0
run undrain node undrain odgm-0
run remove node remove odgm-0
run replace node replace odgm-0 --with odgm-0
run shard shard status default/3
run transfer shard transfer default/3 --to odgm-0
run snapshot shard snapshot default/3
run compact shard compact default/3
run snapshots snapshot list default/3
run export snapshot export default/3 backup.snapshot
run verify snapshot verify backup.snapshot
run import snapshot import backup.snapshot default
run import-overwrite snapshot import backup.snapshot more --overwrite
run delete-conflict delete default/alice --if-revision 999999
run delete-pattern delete 'default/f$*' --yes
run delete-entry delete default/alice/email --rid r5
run delete-collection collection delete more
"$odgm" frobnicate >usage.out 2>&1
echo $? >usage.exit
