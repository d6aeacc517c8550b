# shellcheck shell=bash disable=SC2034,SC2154 # A part of ./cluster, whose variables it shares.
# Injects faults while the examples' clients write.

# This is longer than Holdfast takes to notice an overdue kubelet lease, and shorter than the 40 s
# after which Kubernetes may drop the endpoints.
API_PARTITION_S=25
# The command that undoes the current fault of the first node.
undo='' cordoned=''

to_victim() { NODE=$victim bash -c "$1"; }

# This also runs after a failure.
restore_victim() {
    if [ -n "$undo" ]; then to_victim "$undo"; fi
    if [ -n "$cordoned" ]; then k uncordon "$victim"; fi
    undo='' cordoned=''
}

# Deleting a pod would send SIGTERM first, so a further container sends SIGKILL to the pod's processes.
step_kill() {
    local name
    have_examples
    echo '{"securityContext": {"runAsUser": 0, "runAsNonRoot": false}}' >"$scratch/root.json"
    for name in "${examples[@]}"; do
        k debug "$name-0" --image "$TOOLS_IMAGE" --profile baseline --custom "$scratch/root.json" -- bash -c 'kill -KILL -1'
    done
    for name in "${examples[@]}"; do
        eventually matches "pod/$name-0" '.status.containerStatuses[*].lastState.terminated.exitCode' '^(137 ?)+$'
    done
    await_examples_on "$home"
    check_examples SIGKILL
}

step_move() {
    have_examples
    if [ "$home" = "$victim" ]; then move_examples "$refuge"; else move_examples "$victim"; fi
}

# replace_pod COMPONENT: deletes one of Holdfast's pods on the node of the examples.
replace_pod() {
    system delete --timeout "${timeout_s}s" "$(pod_of "$1" "$home")"
    eventually is_pod_ready "$1" "$home"
    await_health
}

is_pod_ready() {
    local pod
    pod=$(pod_of "$@") && [ -n "$pod" ] && system wait --for condition=Ready --timeout 0 "$pod" &>/dev/null
}

step_node_pod() { undisturbed "node pod deleted" replace_pod node; }
step_devices_pod() { undisturbed "devices pod deleted" replace_pod devices; }

step_drain() {
    have_examples "$victim"
    await_health
    steer_to "$refuge"
    cordoned=yes
    k drain "$victim" --ignore-daemonsets --delete-emptydir-data --timeout "${timeout_s}s"
    await_examples_on "$refuge"
    check_examples drain
    restore_victim
}

# reached WHAT PATTERN: notes when the cluster's state first matches after the fault, and succeeds from then on.
reached() {
    [ -z "${seen[$1]-}" ] || return 0
    grep -qE "$2" <<<"$state" || return 1
    seen[$1]=yes
    echo "         $((SECONDS - began)) s after the fault: $1" | tee -a "$scratch/steps"
}

# Succeeds when all examples are ready on the second node.
has_failed_over() {
    local name state left=0 ready='{.status.conditions[?(@.type=="Ready")].status}'
    state=$(k get nodes,pods -o "jsonpath={range .items[*]}{.metadata.name} {.spec.nodeName} $ready {.spec.taints}{\"\\n\"}{end}")
    reached "Holdfast has tainted the node" "^$victim .*holdfast"
    for name in "${examples[@]}"; do
        reached "$name is scheduled" "^$name-0 $refuge "
        reached "$name is ready" "^$name-0 $refuge True" || left=1
    done
    return $left
}

# lose_victim COMMAND UNDO: the examples fail over from the first node to the second.
lose_victim() {
    local -A seen
    local began
    await_health
    steer_to "$refuge"
    # Kubelets report every 10 s, and the steps before would always end at the same point of that period.
    if is_measurement; then sleep $((RANDOM % 10)); fi
    undo=$2 began=$SECONDS
    to_victim "$1"
    eventually has_failed_over
    home=$refuge
}

is_untainted() {
    local taints
    taints=$(field "node/$victim" .spec.taints) && [[ $taints != *holdfast* && $taints != *unreachable* ]]
}

recover_victim() {
    restore_victim
    eventually is_ready "node/$victim"
    eventually is_untainted
    await_daemons
    await_health
    check_examples "node returned"
}

step_power_cut() {
    have_examples "$victim"
    excuse_boot
    lose_victim "$power_off" "$power_on"
    check_examples "power cut"
    recover_victim
}

step_partition() {
    have_examples "$victim"
    excuse_restarts "$UNLIMITED"
    lose_victim "$partition" "$heal"
    check_examples partition
    recover_victim
}

# The other Holdfast nodes still reach the node, so it is not lost and its pods stay.
partition_kubelet() {
    excuse_restarts "$UNLIMITED"
    undo=$heal
    to_victim "$partition_api"
    sleep $API_PARTITION_S
    is_untainted || fail "$victim was tainted, although only its kubelet was cut off"
    restore_victim
}

step_partition_api() {
    have_examples "$victim"
    undisturbed "partition from the API server" partition_kubelet
}

# The control experiment: a Redis that does not flush must lose writes in a power cut, and the check must notice.
step_unflushed() {
    local said acknowledged found name rest=()
    have_examples "$victim"
    # shellcheck disable=SC2016 # The variable is the container's.
    k exec redis-client -- bash -c 'REDISCLI_AUTH=$PASSWORD redis-cli -e -h redis CONFIG SET appendfsync no'
    k exec redis-client -- bash /clients/client await 20
    excuse_boot
    lose_victim "$power_off" "$power_on"
    said=$(figures redis)
    read -r _ acknowledged found <<<"$said"
    ((found < acknowledged)) || fail "Redis lost no unflushed write, so the power cut or the check does not work"
    echo "         Redis without fsync kept $found of $acknowledged writes" >>"$scratch/steps"
    for name in "${examples[@]}"; do [ "$name" = redis ] || rest+=("$name"); done
    examples=("${rest[@]}")
    check_examples "power cut"
    recover_victim
}
