# shellcheck shell=bash source-path=SCRIPTDIR
# What the tests in this directory share. ./run starts each of them, and deletes its cluster.
set -euo pipefail
here=$(dirname "$(realpath "${BASH_SOURCE[0]}")")
. "$here/../env.sh"
. "$here/../holdfast.sh"
cluster=$here/../cluster deploy=$here/../../../deploy
# Every host can read these two directories.
STATE=$KUBE_CACHE/clusters/${KUBE_NAME:?start this test with tests/kubernetes/tools/run}
PROGRAMS=$KUBE_CACHE/integrations
# go.mod needs this release, which Go fetches as a module.
TOOLCHAIN=go1.27.3
TIMEOUT_S=300
# It has a shell, curl, Redis and PostgreSQL 17.
POD_IMAGE=$(grep -om1 -P 'image: \K\S+' "$deploy/examples/postgresql.yaml")
VALUES="{image: {repository: $IMAGE, tag: first}, controller: {replicas: 1}, node: {resources: {requests: {cpu: 100m}}}}"

fail() {
    echo "${0##*/}: $*" >&2
    exit 1
}

ok() { echo "ok       $* ($SECONDS s)"; }

eventually() {
    local until=$((SECONDS + TIMEOUT_S))
    until "$@" &>/dev/null; do
        ((SECONDS < until)) || { "$@" && return; } || fail "timed out: $*"
        sleep 2
    done
}

k() { "$cluster" kubectl "$@"; }
holdfast() { "$cluster" run "$deploy/kubectl-holdfast" "$@"; }
# apply [OPTION...]: applies the standard input, or what the options name.
apply() { if [ $# = 0 ]; then { echo --- && cat; } | apply -f -; else k apply --server-side "$@" >/dev/null; fi; }
# field OBJECT PATH [OPTION...]
field() { k get "$1" -o "jsonpath={$2}" "${@:3}"; }
# matches OBJECT PATH TEXT [OPTION...]: whether the field contains the text.
matches() { [[ $(field "$1" "$2" "${@:4}") = *"$3"* ]]; }
is_ready() { matches "$1" '.status.conditions[?(@.type=="Ready")].status' True "${@:2}"; }
is_gone() { [[ $(k get "$@" 2>&1) = *NotFound* ]]; }
await_crds() { eventually k wait --for condition=Established crd --all; }

tools_go() { GOTOOLCHAIN=$TOOLCHAIN GOBIN=$PROGRAMS/bin GOGC=800 GOMEMLIMIT=2GiB go -C "$here" "$@"; }
# module PATH[@VERSION]: the directory of a Go module, which has its manifests.
module() { tools_go mod download -json "$1" | jq -er .Dir; }

# from_conda NAME PACKAGE...: installs the packages in $PROGRAMS/NAME.
from_conda() {
    local dir=$PROGRAMS/$1 conda
    [ "$(cat "$dir/packages" 2>/dev/null)" != "$*" ] || return 0
    conda=$(type -P micromamba mamba conda | head -1) || true
    rm -rf "$dir"
    "${conda:?micromamba, mamba or conda is needed}" create -qy -p "$dir" --override-channels -c conda-forge "${@:2}"
    echo "$*" >"$dir/packages"
}

# load_image TAG ENTRYPOINT FILE:PATH...: gives the nodes an image that has only these programs.
load_image() {
    local dir file
    dir=$(mktemp -d -p "$STATE")
    install -d -m 1777 "$dir"/root/{tmp,home}
    for file in "${@:3}"; do install -D "${file%:*}" "$dir/root/${file##*:}"; done
    tar -C "$dir/root" -cf "$dir/layer.tar" .
    jq -n --arg entrypoint "$2" --arg arch "$(dpkg --print-architecture)" --arg sum "$(openssl sha256 -r "$dir/layer.tar" | cut -c-64)" \
        '{architecture: $arch, os: "linux", rootfs: {type: "layers", diff_ids: ["sha256:" + $sum]},
          config: {Entrypoint: ($entrypoint | split(" ")), Env: ["HOME=/home", "USER=root", "AWS_EC2_METADATA_DISABLED=true"]}}' >"$dir/config.json"
    jq -n --arg tag "$1" '[{Config: "config.json", Layers: ["layer.tar"], RepoTags: [$tag]}]' >"$dir/manifest.json"
    tar -C "$dir" -cf "$dir.tar" config.json layer.tar manifest.json
    "$cluster" load "$dir.tar"
    rm -r "$dir" "$dir.tar"
}

sidecar_image() { grep -oE "\S+/$1:v\S+" "$deploy/chart/values.yaml"; }

# daemon HOST LOG [VARIABLE=VALUE...] COMMAND...: runs a program on a host until that is turned off.
daemon() {
    "$cluster" on "$1" setsid -f env -i PATH="$PROGRAMS/bin:$PATH" HOME=/run KUBECONFIG="$STATE/admin.conf" \
        AWS_EC2_METADATA_DISABLED=true "${@:3}" </dev/null &>"$STATE/$1/var/log/$2.log"
}

# new_cluster NODES
new_cluster() {
    "$cluster" up "$1" >/dev/null
    "$cluster" load "$HOLDFAST_ARCHIVE"
    k create namespace holdfast-system >/dev/null
}

add_snapshot_controller() {
    go -C "$here/../sidecars" install github.com/kubernetes-csi/external-snapshotter/v8/cmd/{csi-snapshotter,snapshot-controller}
    load_image "$(sidecar_image csi-snapshotter)" /program "$GOBIN/csi-snapshotter:program"
    load_image localhost/snapshot-controller:1 /program "$GOBIN/snapshot-controller:program"
    "$here/../snapshot-controller" >/dev/null
}

# deny_by_default NODE...: denies all traffic in Holdfast's namespace, and has kube-router enforce that.
deny_by_default() {
    local node
    command -v ipset >/dev/null || { apt-get update -q && apt-get -o DPkg::Lock::Timeout=600 install -qy ipset; }
    tools_go install github.com/cloudnativelabs/kube-router/v2/cmd/kube-router
    apply <<<'{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: deny, namespace: holdfast-system},
        spec: {podSelector: {}, policyTypes: [Ingress, Egress]}}'
    for node; do
        daemon "$node" kube-router kube-router --kubeconfig "$STATE/admin.conf" --hostname-override "$node" --run-firewall \
            --run-router=false --run-service-proxy=false --enable-cni=false --service-cluster-ip-range 10.202.0.0/24
        eventually "$cluster" on "$node" iptables -S KUBE-ROUTER-FORWARD
    done
}

# install_chart [OPTION...]
install_chart() {
    "$cluster" helm upgrade --install holdfast "$deploy/chart" -n holdfast-system --wait --timeout "${TIMEOUT_S}s" --values - "$@" <<<"$VALUES" >/dev/null
}

# Serves a Helm repository with the chart at http://127.0.0.1:8000 on the host "control".
serve_chart() {
    helm package "$deploy/chart" --version 1.0.0 --destination "$STATE/charts" >/dev/null
    helm repo index "$STATE/charts"
    daemon control charts python3 -m http.server --bind 127.0.0.1 --directory "$STATE/charts" 8000
    eventually "$cluster" run curl --fail http://127.0.0.1:8000/index.yaml
}

# claim NAME [FIELDS]: the variables CLASS, ACCESS and SIZE override the defaults.
claim() {
    apply <<<"{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: $1, labels: {app: test}}, spec: {
        storageClassName: ${CLASS-holdfast}, accessModes: [${ACCESS-ReadWriteOnce}], resources: {requests: {storage: ${SIZE-320Mi}}}, ${2-}}}"
}

# pod CLAIM [FIELDS]: an idle pod of the same name, which has the file system or the device at /data.
pod() {
    local use='volumeMounts: [{name: data, mountPath: /data}]'
    if matches "pvc/$1" .spec.volumeMode Block; then use='volumeDevices: [{name: data, devicePath: /data}]'; fi
    apply <<<"{apiVersion: v1, kind: Pod, metadata: {name: $1, labels: {app: test}}, spec: {terminationGracePeriodSeconds: 1,
        containers: [{name: main, image: '$POD_IMAGE', command: [sleep, infinity], $use}],
        volumes: [{name: data, persistentVolumeClaim: {claimName: $1}}], ${2-}}}"
}

# inside POD SCRIPT
inside() {
    eventually is_ready "pod/$1"
    k exec "$1" -- bash -euo pipefail -c "$2"
}

can_write() { inside "$1" 'dd if=/dev/urandom of=/data/file bs=1M count=1 conv=fsync status=none'; }

# Prints what Holdfast's pods write into the chart's objects, which no sync may undo.
runtime_state() {
    field secret/holdfast-managed-tokens .data -n holdfast-system | sha256sum
    field configmap/holdfast-founder .data -n holdfast-system
    field pdb/holdfast-guard .metadata.generation -n holdfast-system
}
