# shellcheck shell=bash disable=SC2154 # A part of ./lab, whose variables it shares.
# The updates that Talos (NodeApplyController) and k3s (configureNode) send with a kubelet's credentials. They apply all
# configured labels at once, with a cordon or with annotations, and repeat a refused update unchanged.

as_kubelet() { kubectl --as "system:node:$1" --as-group system:nodes "${@:2}"; }
# register NODE [LABELS [OPTION...]]
register() { as_kubelet "$1" create -f - "${@:3}" >/dev/null <<<"{apiVersion: v1, kind: Node, metadata: {name: $1, labels: {${2-}}}}"; }
# talos NODE LABELS [FILTER]: replaces the Node with one that has these labels, of which null removes one, and a cordon.
talos() {
    as_kubelet "$1" get node "$1" -o json | jq ".metadata.labels += $2 | del(.metadata.labels[] | nulls) |
        .metadata.annotations[\"talos.dev/cordoned\"] = \"true\" | .spec.unschedulable = true | ${3-.}" | as_kubelet "$1" replace -f -
}
# k3s NODE LABELS
k3s() { as_kubelet "$1" patch node "$1" --type merge -p "metadata: {labels: $2, annotations: {k3s.io/hostname: $1}}"; }
through_status() { as_kubelet "$1" get node "$1" -o json | jq ".metadata.labels += $2" | as_kubelet "$1" replace --raw "/api/v1/nodes/$1/status" -f -; }
labels_are() { [ "$(kubectl get node "$1" -o json | jq -cS '.metadata.labels // {}')" = "$(jq -ncS "$2")" ]; }

# What holds with and without the mutating policy.
check_kubelets() {
    local agent mark='"csi.holdfast.internal/storage"'
    chart --set compute.restricted=true --set-string 'node.selector.example\.com/disks=fast,node.selector.site=a'
    eventually says 'kubelet may not' register new "$mark: 'true'" --dry-run=server
    for agent in talos k3s; do
        # A compute machine gets, changes and loses the selector's keys with other values.
        register $agent
        $agent $agent '{"example.com/disks": "slow", "site": "b"}' >/dev/null
        $agent $agent '{"example.com/disks": "none", "site": null}' >/dev/null
        says 'kubelet may not' $agent $agent "{$mark: \"true\"}"
        labels_are $agent '{"example.com/disks": "none"}'
        # A storage machine already has the credentials.
        register $agent-storage
        kubectl label node $agent-storage csi.holdfast.internal/storage=true >/dev/null
        $agent $agent-storage '{"example.com/disks": "fast", "site": "a"}' >/dev/null
        labels_are $agent-storage "{\"example.com/disks\": \"fast\", site: \"a\", $mark: \"true\"}"
        $agent $agent-storage '{"site": null}' >/dev/null
        says 'kubelet may not' $agent $agent-storage "{$mark: null}"
    done
    # A new machine declares the labels when it registers.
    register declared 'example.com/disks: fast, site: a'
    talos declared '{"example.com/disks": "fast", "site": "a"}' >/dev/null
    # Kubernetes itself refuses a worker's taints.
    says 'is not allowed to modify taints' talos talos '{}' '.spec.taints = [{key: "a", effect: "NoSchedule"}]'
}

part_kubelets() {
    local agent remedy wanted='{"example.com/disks": "fast", "site": "a"}'
    check_kubelets
    says 'kubelet may not' k3s k3s '{"site": "a"}'
    says 'kubelet may not' through_status k3s "$wanted"
    for agent in talos k3s; do
        says 'kubelet may not.*kubectl label' $agent $agent "$wanted"
        labels_are $agent '{"example.com/disks": "none"}'
        read -ra remedy <<<"${said##*: kubectl }"
        kubectl "${remedy[@]}" >/dev/null
        $agent $agent "$wanted" >/dev/null
    done
}

part_kubelets_mutated() {
    local agent wanted='{"example.com/disks": "fast", "site": "a", "other": "x"}'
    check_kubelets
    kubectl uncordon talos >/dev/null
    kubectl annotate node k3s k3s.io/hostname- >/dev/null
    for agent in talos k3s; do
        eventually $agent $agent "$wanted"
        labels_are $agent '{"example.com/disks": "none", other: "x"}'
    done
    says SchedulingDisabled kubectl get node talos
    says k3s.io/hostname kubectl get node k3s -o 'jsonpath={.metadata.annotations}'
    through_status k3s "$wanted" >/dev/null
    labels_are k3s '{"example.com/disks": "none", other: "x"}'
    kubectl label --overwrite node talos example.com/disks=fast site=a >/dev/null
    talos talos "$wanted" >/dev/null
    labels_are talos "$wanted"
}
