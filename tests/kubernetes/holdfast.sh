# shellcheck shell=bash
# What ./run and ./demo share: Holdfast's binary, and its image in the cluster.

IMAGE=localhost/holdfast

# Exports HOLDFAST_BIN as an absolute path, and builds the binary if the variable is not set.
find_binary() {
    local top
    top=$(realpath "$(dirname "${BASH_SOURCE[0]}")/../..")
    if [ -z "${HOLDFAST_BIN-}" ]; then
        (cd "$top" && cargo build --bin holdfast)
        HOLDFAST_BIN=${CARGO_TARGET_DIR:-$top/target}/debug/holdfast
    fi
    HOLDFAST_BIN=$(realpath -e "$HOLDFAST_BIN")
    export HOLDFAST_BIN
}

# build_image ARCHIVE TAG...: builds one image of $HOLDFAST_BIN that has all these tags.
build_image() { build_tagged $IMAGE "$1" "${*:2}"; }

# build_tagged REPOSITORY ARCHIVE TAGS [OPTION...]: the same, with options for deploy/image/build.
build_tagged() (
    dir=$(mktemp -d)
    trap 'rm -rf "$dir"' EXIT
    "$(dirname "${BASH_SOURCE[0]}")/../../deploy/image/build" --program "$HOLDFAST_BIN" "${@:4}" "$2"
    tar -xOf "$2" ./index.json | jq --arg image "$1" --arg tags "$3" '.manifests |= [.[0] + ($tags | split(" ")[] |
        {annotations: {"org.opencontainers.image.ref.name": "\($image):\(.)"}})]' >"$dir/index.json"
    tar -C "$dir" -rf "$2" ./index.json
)
