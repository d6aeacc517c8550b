# shellcheck shell=bash
# Where the tools of these tests are, and how Go builds them: once for all, and quickly rather than well.
tools=$(realpath -m "$(dirname "${BASH_SOURCE[0]}")/../../target/kubernetes")
export GOBIN=$tools/bin PATH=$tools/bin:$PATH CGO_ENABLED=0
export GOFLAGS="-buildvcs=false '-gcflags=all=-N -l -dwarf=false' -ldflags=-s"
