# shellcheck shell=bash
# Runs functions as timed steps, one after another or in background lanes, and reports on them when the shell exits.
# Never call `step` or `lane` in a condition: bash would ignore `set -e` inside the step.
results=$(mktemp -d)
lanes=()
touch "$results/started"
trap report EXIT
trap 'exit 130' INT
trap 'exit 143' TERM

# step NAME...: runs each function in a subshell. A failure is recorded, and does not stop the following steps.
step() {
    local name TIMEFORMAT='%0R %0U %0S'
    for name; do
        echo "== $name"
        echo "$name $SECONDS" >>"$results/started"
        rm -f "$results/$name.passed"
        set +e
        { time run_alone "$name" 2>&1 | tee "$results/$name.log"; } 2>"$results/$name.time"
        set -e
    done
}
run_alone() (
    set -e
    # A process that outlives its step must not keep the locks of the run.
    exec 7>&- 8>&-
    "$1"
    touch "$results/$1.passed"
)

has_passed() { [[ -e $results/$1.passed ]]; }

# await_output NAME PATTERN: waits until a step has printed a matching line, or has ended.
await_output() {
    until grep -qs "$2" "$results/$1.log" || [[ -s $results/$1.time ]]; do
        kill -0 $$
        sleep 1
    done
}

# lane COMMAND...: runs the command in the background. `join_lanes` prints its output.
lane() {
    (
        # A background job would ignore Ctrl-C.
        trap 'exit 130' INT
        "$@"
    ) >"$results/lane-${#lanes[@]}" 2>&1 &
    lanes+=($!)
}

join_lanes() {
    local number
    for number in "${!lanes[@]}"; do
        wait "${lanes[number]}" || echo "lane-$number $SECONDS" >>"$results/started"
        cat "$results/lane-$number"
    done
    lanes=()
}

report() {
    local status=$? row='%-16s %8s %8s %8s  %s\n' failed=() name start wall user system outcome
    join_lanes
    echo
    # shellcheck disable=SC2059
    printf "$row" step 'start, s' 'wall, s' 'CPU, s' result
    while read -r name start; do
        read -r wall user system < <(tail -n 1 "$results/$name.time" 2>/dev/null | grep -x '[0-9 ]*' || echo 0 0 0)
        outcome=ok
        if ! has_passed "$name"; then
            outcome=FAILED
            failed+=("$name")
        fi
        # shellcheck disable=SC2059
        printf "$row" "$name" "$start" "$wall" $((user + system)) "$outcome"
    done <"$results/started"
    echo "== total: $SECONDS s"
    if ((${#failed[@]})); then
        echo "== failed: ${failed[*]} (the logs are in $results)"
        exit 1
    fi
    rm -rf "$results"
    exit "$status"
}
