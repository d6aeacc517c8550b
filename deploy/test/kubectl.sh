# shellcheck shell=bash disable=SC2034,SC2154 # A part of ./cluster, whose variables it shares.
# Wrappers for kubectl and helm that always use the given context, and functions that wait.

NAMESPACE=holdfast-test
SYSTEM=holdfast-system
# The label of the test's namespace and classes, and of the node where examples may start.
MARK=holdfast.internal/test
# This image has bash, coreutils and curl.
TOOLS_IMAGE=docker.io/library/buildpack-deps:trixie-curl

k() { kubectl --context "$context" --namespace $NAMESPACE "$@"; }
system() { kubectl --context "$context" --namespace $SYSTEM "$@"; }
h() { helm --kube-context "$context" --namespace $SYSTEM "$@"; }

# Creates an object outside the namespace, from the standard input.
create_marked() { k label --local -f - "$MARK=yes" -o yaml | k create -f -; }

# remove KIND/NAME...: deletes objects and waits until they are gone or replaced. kubectl's own wait can miss the
# deletion of a pod that its StatefulSet recreates at once, and then hangs.
remove() {
    local uids
    uids=$(uids_of "$@")
    k delete --wait=false "$@"
    eventually are_replaced "$uids" "$@"
}

uids_of() { k get "$@" --ignore-not-found --no-headers -o custom-columns=:metadata.uid; }

# are_replaced UIDS KIND/NAME...
are_replaced() {
    local now
    now=$(uids_of "${@:2}") && ! grep -qxF "$1" <<<"${now:-none}"
}

# field OBJECT PATH
field() { k get "$1" --ignore-not-found -o "jsonpath={$2}"; }

# matches OBJECT PATH REGEX
matches() { [[ $(field "$1" "$2") =~ $3 ]]; }

is_ready() { matches "$1" '.status.conditions[?(@.type=="Ready")].status' True; }

# silent COMMAND...: succeeds if the command succeeds and prints nothing.
silent() {
    local said
    said=$("$@") && [ -z "$said" ]
}

is_gone() { silent k get "$@" --ignore-not-found -o name; }

eventually() {
    local until=$((SECONDS + timeout_s))
    until "$@"; do
        ((SECONDS < until)) || fail "timed out after $timeout_s s: $*"
        sleep 1
    done
}
