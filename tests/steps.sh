# shellcheck shell=bash
# How tests/run runs its steps, side by side or in turn, and reports their times.

# The process groups of the steps that run in the background.
running=()

# Creates the directory $work, and arranges for the report at the script's exit.
begin_steps() {
    work=$(mktemp -d -t holdfast-tests.XXXXXX)
    export TEST_TIMES=$work/tests
    touch "$work"/{steps,tests,failed,skipped}
    trap report EXIT
}

# step NAME COMMAND...: runs a command, and records its times. A failure does not end the run.
step() {
    local name=$1 LC_NUMERIC=C TIMEFORMAT="%1R %1U %1S $1"
    echo "== $name"
    # The subshell keeps the CPU time of background steps that end meanwhile out of this one's.
    if ! (time "${@:2}" 2>&3 3>&-) 3>&2 2>>"$work/steps"; then
        echo "== FAILED: $name" | tee -a "$work/failed"
    fi
}

# skipped TESTS REASON
skipped() { echo "== SKIPPED: $1, because $2" >>"$work/skipped"; }

# beside NICENESS COMMAND...: runs steps in the background, until wait_beside prints their output.
beside() {
    # wait_beside may open the file before the job has started.
    : >"$work/beside.${#running[@]}"
    set -m
    (renice -n "$1" -p $BASHPID >/dev/null && "${@:2}") </dev/null &>"$work/beside.${#running[@]}" &
    running+=($!)
    set +m
}

wait_beside() {
    local job
    for job in "${!running[@]}"; do
        tail --lines +1 --follow --sleep-interval 0.2 --pid "${running[job]}" "$work/beside.$job" &
        wait "${running[job]}" || echo "== FAILED: a step in the background was killed" >>"$work/failed"
        wait $!
    done
    running=()
}

# Prints lines of "WALL USER SYSTEM NAME" as a table.
table() {
    printf '\n%8s %8s  %s\n' "wall, s" "CPU, s" "$1"
    awk '{ times = sprintf("%8.1f %8.1f", $1, $2 + $3); $1 = $2 = $3 = ""; print times substr($0, 2) }'
}

# Repeats the first messages of the failed tests, because CI systems may keep only the end of a log.
failure_messages() {
    {
        grep -hs -A2 "^ *thread '.* panicked at" "$work"/beside.* | head -n 12
        grep -hs -A18 -E '^ *(not ok|✖ failing tests)' "$work"/beside.* | head -n 24
    } | cut -c 1-400 || true
}

report() {
    local status=$?
    # shellcheck disable=SC2046 # Each job is one word.
    kill -- "${running[@]/#/-}" $(jobs -p) 2>/dev/null || true
    table Step <"$work/steps"
    if [ -s "$TEST_TIMES" ]; then
        sort -rn "$TEST_TIMES" | sed -n 1,10p | table "The ten slowest tests"
        sort -rn "$TEST_TIMES" | table Test >"${target:?}/test-times.txt"
    fi
    printf '\nThe run took %d min %d s.\n' $((SECONDS / 60)) $((SECONDS % 60))
    cat "$work/skipped" "$work/failed"
    [ ! -s "$work/failed" ] || { status=1 && failure_messages; }
    rm -rf "$work"
    exit "$status"
}
