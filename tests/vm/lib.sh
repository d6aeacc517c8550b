# shellcheck shell=bash
# What the proofs have in common, outside of a guest and in it.

say() { echo "[$SECONDS s] $*"; }

fail() {
    say "FAILED: $*" >&2
    exit 1
}

# soon COMMAND…: it succeeds in the time that the slowest emulated machine takes.
soon() {
    local deadline=$((SECONDS + 400))
    until "$@" >/dev/null 2>&1; do
        [ $SECONDS -lt $deadline ] || fail "waited for: $*"
        sleep 0.5
    done
}

# says PATTERN COMMAND…: a line of its output matches.
says() { grep -Eq "$1" <<<"$("${@:2}" 2>&1)"; }

# thrice PATTERN COMMAND…: one for each node does.
thrice() { [ "$("${@:2}" | grep -Ec "$1")" = 3 ]; }
