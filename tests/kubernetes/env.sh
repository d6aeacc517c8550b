# shellcheck shell=bash
# Sets up the cache that all working copies share. Go builds without optimisation, to compile
# faster.
export KUBE_CACHE=${KUBE_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/holdfast-kube}
export GOBIN=$KUBE_CACHE/bin CGO_ENABLED=0
export GOFLAGS="${GOFLAGS-} -buildvcs=false '-gcflags=all=-N -l -dwarf=false' -ldflags=-s"
export PATH=$KUBE_CACHE/tools/bin:$GOBIN:$PATH:/usr/sbin:/sbin

# has_healthy_status COMMAND...: whether `COMMAND status` says healthy, and lists no condition.
has_healthy_status() { [[ $("$@" status) = healthy* && $("$@" status -o json | jq -c .conditions) = '[]' ]]; }
