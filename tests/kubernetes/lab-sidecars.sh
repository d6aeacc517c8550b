# shellcheck shell=bash disable=SC2154 # A part of ./lab, whose variables it shares.
# The real sidecars with the chart's arguments and account, and the real driver, in a cluster of 200 members. Three are
# storage nodes. The others are compute nodes that have joined and then stopped, because the sidecars never call them.

NODES=${LAB_NODES:-200} CLAIMS=${LAB_CLAIMS:-2000}
# The volumes that are attached, expanded and snapshotted at once. A large machine runs this many pods.
BURST=$((CLAIMS / 8))
CLASSES=(holdfast single reserved keyless)
declare -A METRICS_PORTS=([provisioner]=9801 [attacher]=9802 [resizer]=9803 [snapshotter]=9804)

controller_pod() { k get deployment holdfast-controller -o json | jq -r ".spec.template.spec | $1"; }
sidecar() {
    local arguments
    mapfile -t arguments < <(controller_pod ".containers[] | select(.name == \"$1\").args[]" |
        sed "s|/sockets/|$work/|; s/[$](NAMESPACE)/$SYSTEM/")
    start "$1" env NAMESPACE="$SYSTEM" POD_NAME=controller "csi-$1" "${arguments[@]}" --kubeconfig controller.conf \
        --http-endpoint "127.0.0.1:${METRICS_PORTS[$1]}"
}
backlog() { curl -sf "127.0.0.1:${METRICS_PORTS[provisioner]}/metrics" | grep -oP '^workqueue_depth\{name="csistoragecapacity"\} \K.*'; }
peak_mib() { awk '/^VmHWM/ { print int($2 / 1024) }' "/proc/${pids[$1]}/status"; }

# each FIRST LAST TEMPLATE: creates the objects of a template, in which @ is a number.
each() {
    local n
    for ((n = $1; n <= $2; n++)); do printf -- '---\n%s\n' "${3//@/$n}"; done | k create --validate=false -f - >/dev/null
}

# members FIRST LAST: these compute nodes join and stop.
members() {
    local n
    for ((n = $1; n <= $2; n++)); do
        start "member$n" "$HOLDFAST_BIN" node --role compute --name "node$n" --data-dir "$work/members/$n" --listen 127.0.2.1:0 \
            --seed 127.0.1.1:10819 --api none --nbd none --poll-us 0 --forget-after never
    done
    for ((n = $1; n <= $2; n++)); do
        eventually grep -q '^ready node' "member$n.log"
        stop "member$n"
    done
}
# drivers FIRST LAST: what the kubelets of these machines write when the driver registers.
drivers() {
    each "$1" "$2" '{apiVersion: v1, kind: Node,
        metadata: {name: node@, labels: {csi.holdfast.internal/node: node@, csi.holdfast.internal/serves: "true"}}}'
    each "$1" "$2" '{apiVersion: storage.k8s.io/v1, kind: CSINode, metadata: {name: node@}, spec: {drivers: [
        {name: csi.holdfast.internal, nodeID: node@, topologyKeys: [csi.holdfast.internal/node, csi.holdfast.internal/serves]}]}}'
}
# claims FIRST LAST CLASS NODE: claims for which the scheduler has chosen a node.
claims() {
    each "$1" "$2" "{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: $3-@, annotations: {volume.kubernetes.io/selected-node: $4,
        volume.kubernetes.io/storage-provisioner: csi.holdfast.internal}},
        spec: {storageClassName: $3, volumeMode: Block, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}"
}

large_cluster() {
    local n owner seed=()
    snapshot_crds
    chart --set snapshots.enabled=true,storageClasses.single.parameters.replicas=1 \
        --set storageClasses.reserved.parameters.reserve=true,storageClasses.keyless.parameters.encryption=holdfast,encryption.secret=absent
    for n in 1 2 3; do
        start "node$n" "$HOLDFAST_BIN" node --name "node$n" --data-dir "$work/dir$n/node" --listen "127.0.1.$n:10819" "${seed[@]}" \
            --api none --nbd none --wal-segment-mib 4 --wal-segments 8 --capacity 4GiB --poll-us 0 --forget-after never
        eventually id_of "node$n"
        seed=(--seed 127.0.1.1:10819)
    done
    for ((n = 4; n <= NODES; n += 20)); do members $n $((n + 19 < NODES ? n + 19 : NODES)); done
    drivers 1 "$NODES"
    # The provisioner makes its Deployment the owner of the capacities.
    owner=$(k get deployment holdfast-controller -o json | jq -c '{apiVersion, kind, controller: true} + (.metadata | {name, uid})')
    owner=$(k create -o json -f - <<<"{apiVersion: apps/v1, kind: ReplicaSet, metadata: {name: controller, ownerReferences: [$owner]},
        spec: {selector: {matchLabels: {a: b}}, template: {metadata: {labels: {a: b}}, spec: {containers: [{name: main, image: none}]}}}}" |
        jq -c '{apiVersion, kind, controller: true} + (.metadata | {name, uid})')
    create "{apiVersion: v1, kind: Pod, metadata: {name: controller, ownerReferences: [$owner]}, spec: {containers: [{name: main, image: none}]}}"
    start driver "$HOLDFAST_BIN" csi --part=controller "--endpoint=$work/csi.sock" "--api=$work/dir1/node/api.sock"
    eventually test -S csi.sock
    echo "$NODES members after $SECONDS s"
}

snapshot_crds() {
    kubectl create -k "$(go -C "$here/sidecars" list -m -f '{{.Dir}}' github.com/kubernetes-csi/external-snapshotter/client/v8)/config/crd" >/dev/null
    kubectl wait --for condition=Established crd --all >/dev/null
}

# offered NODE CLASS: the size of the largest claim that the scheduler would admit.
offered() {
    k get csistoragecapacities -o json | jq -er --arg node "$1" --arg class "$2" '.items[] |
        select(.nodeTopology.matchLabels["csi.holdfast.internal/node"] == $node and .storageClassName == $class) |
        .maximumVolumeSize | select(. != "0")'
}
offers_other_than() { local now && now=$(offered node1 reserved) && [ "$now" != "$1" ]; }

# Changes the free space of every class between any two polls, and by more than the driver rounds away.
reserve_more() {
    local mib
    for ((mib = 8; ; mib += 8)); do hf volume resize growing --size ${mib}MiB && sleep 1; done
}

# The provisioner catches up with its polls.
drains() { eventually says '^0$' backlog; }

new_node_is_offered() {
    local n=$((NODES + 1)) began
    members $n $n
    began=$SECONDS
    drivers $n $n
    eventually offered node$n holdfast
    echo "a new node waited $((SECONDS - began)) s for its capacity"
}

part_capacity() {
    local before round
    large_cluster
    hf volume create growing --size 4MiB --reserve &>/dev/null
    start writer reserve_more
    # Each refusal of a claim queues the capacities of all nodes again.
    claims 1 10 keyless node1
    sidecar provisioner
    sleep 30
    for round in 1 2 3; do
        drains
        [ $round != 1 ] || before=$(offered node1 reserved)
        sleep 15
    done
    says 'keyless-1 +ProvisioningFailed' events
    eventually offers_other_than "$before"
    counts $((NODES * ${#CLASSES[@]})) csistoragecapacities '.metadata.ownerReferences'
    new_node_is_offered
}

# counts NUMBER RESOURCE FILTER
counts() { [ "$(k get "$2" -o json | jq "[.items[] | select($3)] | length")" = "$1" ]; }
# phase NAME BEGAN COMMAND...: waits for the command, seldom enough to leave the cores to the sidecars.
phase() {
    until "${@:3}"; do
        ((SECONDS - $2 < 900)) || fail "timed out: $1"
        sleep 3
    done
    echo "$1 after $((SECONDS - $2)) s, with a backlog of $(backlog) capacities"
}
are_bound() { [ "$(k get pvc --no-headers | grep -c ' Bound ')" = "$1" ]; }

part_claims() {
    local name began volumes total=0 requested
    large_cluster
    start binder kube-controller-manager --kubeconfig admin.conf --controllers persistentvolume-binder-controller --leader-elect=false \
        --secure-port 0 --kube-api-qps 500 --kube-api-burst 500
    for name in "${!METRICS_PORTS[@]}"; do sidecar "$name"; done
    eventually offered node1 single
    drains
    began=$SECONDS
    for name in 0 1 2; do claims $((name * CLAIMS / 3 + 1)) $(((name + 1) * CLAIMS / 3)) single node$((name + 1)); done
    new_node_is_offered
    phase "$CLAIMS claims were bound" $began are_bound "$CLAIMS"
    mapfile -t volumes < <(k get pv --no-headers -o custom-columns=:metadata.name,:spec.claimRef.name | sed -n "1,${BURST}p")

    began=$SECONDS
    for name in "${volumes[@]%% *}"; do
        printf -- '---\n%s\n' "{apiVersion: storage.k8s.io/v1, kind: VolumeAttachment, metadata: {name: $name},
            spec: {attacher: csi.holdfast.internal, nodeName: node2, source: {persistentVolumeName: $name}}}"
    done | k create --validate=false -f - >/dev/null
    phase "$BURST volumes were attached" $began counts "$BURST" volumeattachments .status.attached

    began=$SECONDS
    k patch pvc "${volumes[@]##* }" -p 'spec: {resources: {requests: {storage: 2Mi}}}' >/dev/null
    phase "$BURST volumes were expanded" $began counts "$BURST" pv '.spec.capacity.storage == "2Mi"'

    began=$SECONDS
    for name in "${volumes[@]%% *}"; do
        printf -- '---\n%s\n' "{apiVersion: snapshot.storage.k8s.io/v1, kind: VolumeSnapshotContent, metadata: {name: $name},
            spec: {driver: csi.holdfast.internal, deletionPolicy: Delete, volumeSnapshotClassName: holdfast, source: {volumeHandle: $name},
            volumeSnapshotRef: {name: $name, namespace: $SYSTEM, uid: ${name#pvc-}}}}"
    done | k create --validate=false -f - >/dev/null
    phase "$BURST snapshots were ready" $began counts "$BURST" volumesnapshotcontents .status.readyToUse

    drains
    # A sidecar that has lost its lease has exited, and has no peak. The kubelet compares a pod's use with the sum of its requests.
    for name in driver "${!METRICS_PORTS[@]}"; do
        echo "the $name peaked at $(peak_mib "$name") MiB"
        total=$((total + $(peak_mib "$name")))
    done
    requested=$(controller_pod '[.containers[] | select(.name != "control").resources.requests.memory | rtrimstr("Mi") | tonumber] | add')
    ((total <= requested)) || fail "the controller's pod uses $total MiB, and requests $requested"
}
