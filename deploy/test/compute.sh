# shellcheck shell=bash disable=SC2034,SC2154 # A part of ./cluster, whose variables it shares.
# Compute nodes, node pools and the replication network.

# member_is NODE CONDITION: tests a jq condition on one of Holdfast's nodes.
member_is() { [ "$(members "select(.name == \"$1\") | $2")" = true ]; }

# with_values WHAT YAML: upgrades the chart under load, and keeps these values for the following steps.
with_values() {
    echo "$2" >"$scratch/${#values[@]}.yaml"
    values+=(--values "$scratch/${#values[@]}.yaml")
    undisturbed "$1" upgrade
}

# The selector matches only one of the three nodes, and the other two must keep their replicas.
step_pools() {
    local node
    k label node "$victim" "$MARK-pool=fast" "$MARK-rack=r1"
    for node in "${nodes[@]}"; do eventually matches "node/$node" .metadata.labels holdfast.internal/storage; done
    with_values "node pools set" "node: {selector: {$MARK-pool: fast},
        pools: {fast: {selector: {$MARK-pool: fast}, tags: [ssd], zoneLabel: $MARK-rack}}}"
    eventually member_is "$victim" '.tags == ["ssd"] and .zone == "r1"'
    member_is "$refuge" '.online and .tags == [] and .compute == false' || fail "$refuge is no longer a plain storage node"
}

# The examples run on a machine without storage, through a restart of its pod and a power cut. It then returns, and
# an autoscaler removes it. This follows the step `pools`.
step_compute() {
    local victim=${spares[0]}
    k label nodes "${nodes[@]}" "$MARK-" >/dev/null
    join_machine "$victim"
    eventually member_is "$victim" '.restricted and .online'
    have_examples "$victim"
    idle_volume remote holdfast
    await_health
    [ "$(holdfast disk list -o json | jq length)" = 3 ] || fail "$victim has a disk"
    undisturbed "compute pod deleted" replace_pod compute
    step_power_cut

    have_examples "$victim"
    if matches "node/$victim" .metadata.annotations 'scale-down-disabled|do-not-disrupt'; then fail "$victim blocks a scale-down"; fi
    silent pod_of guard "$victim" || fail "$victim has a guard"
    steer_to "$refuge"
    drain "$victim"
    await_examples_on "$refuge"
    to_victim "$power_off"
    k delete node "$victim"
    check_examples "compute node removed"
    eventually silent members 'select(.compute).name'
    if system get configmap holdfast-founder -o yaml | grep "$victim"; then fail "the roster lists $victim"; fi
    verify_idle remote "$refuge"
}

# Under the examples, a compute node is converted both ways, and a label turns it into a storage node. The steps in
# docs/kubernetes-nodes.md then turn it back. This follows the step `pools`.
step_roles() {
    local victim=${spares[-1]}
    k label nodes "${nodes[@]}" "$MARK-" >/dev/null
    join_machine "$victim"
    eventually member_is "$victim" '.compute and .online'
    have_examples "$victim"
    with_values "compute node trusted" "compute: {restricted: false}"
    eventually member_is "$victim" '.online and .restricted == false'
    with_values "compute node restricted" "compute: {restricted: true}"
    eventually member_is "$victim" '.online and .restricted'
    undisturbed "compute node given storage" give_storage
    single_replica promoted

    k label node "$victim" "$MARK-pool-"
    steer_to "$refuge"
    drain "$victim"
    await_examples_on "$refuge"
    holdfast node drain "$victim"
    holdfast node remove "$victim"
    empty_node_dir
    k uncordon "$victim"
    eventually member_is "$victim" '.compute and .online'
    # The compute pod refuses to start until the storage node's directory is empty.
    excuse_restarts "$UNLIMITED" app.kubernetes.io/component=compute
    check_examples "storage taken away"
    verify_idle promoted "$victim"
}

give_storage() {
    k label node "$victim" "$MARK-pool=fast"
    eventually member_is "$victim" '.online and .tags == ["ssd"] and .compute == false'
    await_daemons
    await_health
}

empty_node_dir() {
    system create -f - <<END
{apiVersion: v1, kind: Pod, metadata: {name: empty-dir},
 spec: {nodeName: $victim, restartPolicy: OnFailure,
        volumes: [$(system get daemonset holdfast-node -o 'jsonpath={.spec.template.spec.volumes[?(@.name=="data")]}')],
        containers: [{name: main, image: "$image", command: [sh, -c, 'rm -rf /data/*'],
                      volumeMounts: [{name: data, mountPath: /data}]}]}}
END
    system wait --for 'jsonpath={.status.phase}=Succeeded' --timeout "${timeout_s}s" pod/empty-dir
    system delete pod empty-dir
}

# Prints the bytes that the node pod on the spared node has received on interfaces other than its first.
secondary_bytes() {
    system exec "$(pod_of node "$spared")" -c node -- cat /proc/net/dev | awk 'NR > 2 && $1 !~ /^(lo|eth0):/ { sum += $2 } END { print sum + 0 }'
}

step_replication_network() {
    local before
    with_values "replication network set" "node: {replicationSubnet: $replication_subnet}"
    claim traffic ReadWriteOnce
    ready_pod traffic "$refuge" "$(claimed traffic)"
    before=$(secondary_bytes)
    k exec traffic -- dd if=/dev/urandom of=/data/file bs=1M count=32 conv=fsync status=none
    await_health
    (($(secondary_bytes) - before >= 32 << 20)) || fail "the writes did not use the replication network"
    remove pod/traffic pvc/traffic
}
