# shellcheck shell=bash disable=SC2034,SC2154 # A part of ./cluster, whose variables it shares.
# What is done to the examples while their clients write.

OUT_OF_SERVICE='.spec.taints[?(@.key=="node.kubernetes.io/out-of-service")].key'
cordoned='' off=''

# Also after a failure.
restore_victim() {
    if [ -n "$off" ]; then NODE=$victim bash -c "$power_on"; fi
    if [ -n "$cordoned" ]; then k uncordon "$victim"; fi
    cordoned='' off=''
}

# Deleting a pod sends SIGTERM first. So a further container, as root, sends SIGKILL to the processes of the pod.
kill_containers() {
    local name
    echo '{"securityContext": {"runAsUser": 0, "runAsNonRoot": false}}' >"$scratch/root.json"
    for name in "${pods[@]}"; do
        k debug "$name" --image "$TOOLS_IMAGE" --profile baseline --custom "$scratch/root.json" -- bash -c 'kill -KILL -1'
    done
    for name in "${pods[@]}"; do
        eventually matches "pod/$name" '.status.containerStatuses[*].lastState.terminated.exitCode' '^(137 ?)+$'
    done
    await_examples_on "$refuge"
    check_examples SIGKILL
}

move_pods() {
    steer_to "$victim"
    remove pods "${pods[@]}"
    await_examples_on "$victim"
    check_examples "pod moved"
}

drain_node() {
    steer_to "$refuge"
    cordoned=yes
    k drain "$victim" --ignore-daemonsets --delete-emptydir-data --timeout "${PATIENCE_S}s"
    await_examples_on "$refuge"
    check_examples drain
    restore_victim
}

# reached WHAT COMMAND...: notes when the command first succeeds after the cut, and says whether it has.
reached() {
    [ -z "${seen[$1]-}" ] || return 0
    "${@:2}" || return 1
    seen[$1]=yes
    echo "         $((SECONDS - cut)) s after the power cut: $1" | tee -a "$scratch/steps"
}

# One look at the node and the pods; whether all of these are ready on the other node.
has_failed_over() {
    local name sight left=0
    reached "Kubernetes misses the node" matches "node/$victim" '.status.conditions[?(@.type=="Ready")].status' 'Unknown|False'
    reached "it is out of service" matches "node/$victim" "$OUT_OF_SERVICE" .
    sight=$(k get pods -o 'jsonpath={range .items[*]}{.metadata.name} {.spec.nodeName} {.status.conditions[?(@.type=="Ready")].status}{"\n"}{end}')
    for name in "${pods[@]}"; do
        reached "$name is scheduled" grep -qF "$name $refuge " <<<"$sight"
        reached "$name is ready" grep -qxF "$name $refuge True" <<<"$sight" || left=1
    done
    return $left
}

lose_node() {
    local -A seen
    local cut
    move_pods
    await_health
    steer_to "$refuge"
    off=yes cut=$SECONDS
    NODE=$victim bash -c "$power_off"
    reached "the command has returned" true
    eventually has_failed_over
    check_examples "power cut"
    restore_victim
    eventually is_ready "node/$victim"
    eventually silent field "node/$victim" "$OUT_OF_SERVICE"
    await_daemons
    await_health
    # The node that came back serves volumes again.
    move_pods
}
