# shellcheck shell=bash
# What ./run and ./demo share: Holdfast's binary, and its image in the cluster.

IMAGE=localhost/holdfast

# Exports HOLDFAST_BIN as an absolute path, and builds the binary if the variable is not set.
find_binary() {
    local top
    top=$(realpath "$(dirname "${BASH_SOURCE[0]}")/../..")
    if [ -z "${HOLDFAST_BIN-}" ]; then
        (cd "$top" && cargo build --release --bin holdfast)
        HOLDFAST_BIN=${CARGO_TARGET_DIR:-$top/target}/release/holdfast
    fi
    HOLDFAST_BIN=$(realpath -e "$HOLDFAST_BIN")
    export HOLDFAST_BIN
}

# build_image ARCHIVE TAG...: builds one image of $HOLDFAST_BIN that has all these tags.
build_image() (
    dir=$(mktemp -d)
    trap 'rm -rf "$dir"' EXIT
    "$(dirname "${BASH_SOURCE[0]}")/../../deploy/image/build" --program "$HOLDFAST_BIN" "$1"
    tar -xOf "$1" ./index.json | jq --arg image $IMAGE '.manifests |= [.[0] + ($ARGS.positional[] |
        {annotations: {"org.opencontainers.image.ref.name": "\($image):\(.)"}})]' --args "${@:2}" >"$dir/index.json"
    tar -C "$dir" -rf "$1" ./index.json
)
