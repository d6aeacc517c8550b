# shellcheck shell=bash
# Sets up the cache that all working copies share. Go builds without optimisation, to compile
# faster.
export KUBE_CACHE=${KUBE_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/holdfast-kube}
export GOBIN=$KUBE_CACHE/bin CGO_ENABLED=0
export GOFLAGS="${GOFLAGS-} -buildvcs=false '-gcflags=all=-N -l -dwarf=false' -ldflags=-s"
export PATH=$KUBE_CACHE/tools/bin:$GOBIN:$PATH:/usr/sbin:/sbin

KUBE_TESTS=$(dirname "$(realpath "${BASH_SOURCE[0]}")")

# Reads a status as JSON, and fails if its nodes have an alert. The lab has its own version.
has_no_alerts() { "$KUBE_TESTS/cluster" no-alerts; }

# has_healthy_status COMMAND...: whether `COMMAND status` says healthy, and no condition or alert remains.
has_healthy_status() {
    local json
    json=$("$@" status -o json) && [[ $("$@" status) = healthy* && $(jq -c .conditions <<<"$json") = '[]' ]] &&
        has_no_alerts <<<"$json"
}
