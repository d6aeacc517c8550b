# shellcheck shell=bash
# Functions that the VM tests share, on the host and in the guest.

say() { echo "[$SECONDS s] $*"; }

fail() {
    say "FAILED: $*" >&2
    exit 1
}

# soon COMMAND…: retries until the command succeeds. The timeout allows for slow emulation.
soon() {
    local deadline=$((SECONDS + 400))
    until "$@" >/dev/null 2>&1; do
        [ $SECONDS -lt $deadline ] || fail "waited for: $*"
        sleep 0.5
    done
}

# says PATTERN COMMAND…: succeeds if a line of the command's output matches.
says() { grep -Eq "$1" <<<"$("${@:2}" 2>&1 || true)"; }

# thrice PATTERN COMMAND…: succeeds if exactly three lines match, one for each node.
thrice() { [ "$("${@:2}" | grep -Ec "$1")" = 3 ]; }
# streams VOLUME: succeeds if three replicas of each stripe are in sync.
streams() { [ "$(holdfast volume show "$1" | grep -c streaming)" = $((3 * ${STRIPES:-1})) ]; }

# medians: reads lines of a name and numbers, and prints the median of each column for each name.
medians() {
    gawk '{ for (i = 2; i <= NF; i++) all[$1][i][NR] = $i }
        END { for (name in all) {
            printf "%-26s", name
            for (i = 2; i in all[name]; i++) { n = asort(all[name][i], it); printf " %6d (%d-%d)", it[int((n + 1) / 2)], it[1], it[n] }
            print ""
        } }' | sort
}
