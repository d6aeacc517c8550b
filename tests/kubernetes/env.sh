# shellcheck shell=bash
# The cache that all working copies share, and how Go builds into it: quickly rather than well.
export KUBE_CACHE=${KUBE_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/holdfast-kube}
export GOBIN=$KUBE_CACHE/bin CGO_ENABLED=0
export GOFLAGS="${GOFLAGS-} -buildvcs=false '-gcflags=all=-N -l -dwarf=false' -ldflags=-s"
export PATH=$KUBE_CACHE/tools/bin:$GOBIN:$PATH:/usr/sbin:/sbin
