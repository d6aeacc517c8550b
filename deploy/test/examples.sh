# shellcheck shell=bash disable=SC2034,SC2154 # A part of ./cluster, whose variables it shares.
# The examples and their clients.

pods=("${examples[@]/%/-0}")

# From now on examples start on this node. Those that run stay where they are.
steer_to() {
    k label nodes "$victim" "$refuge" "$MARK-" >/dev/null
    k label node "$1" "$MARK=steered"
}

# An example as it is, but that it can be steered, and killed from inside its pod.
steerable() {
    cp "$here/../examples/$1.yaml" "$scratch/example.yaml"
    cat >"$scratch/kustomization.yaml" <<END
resources: [example.yaml]
patches:
  - target: {kind: StatefulSet}
    patch: |
      - {op: add, path: /spec/template/spec/nodeSelector, value: {$MARK: steered}}
      - {op: add, path: /spec/template/spec/shareProcessNamespace, value: true}
END
    k kustomize "$scratch"
}

start_client() {
    local client_image=$TOOLS_IMAGE
    case $1 in
    etcd | s3 | wordpress) ;;
    *) client_image=$(sed -n 's/^ *image: //p' "$here/../examples/$1.yaml") ;;
    esac
    k create -f - <<END
apiVersion: v1
kind: Pod
metadata: {name: $1-client}
spec:
  nodeName: "$spared"
  # Started again, it would have forgotten what was acknowledged.
  restartPolicy: Never
  enableServiceLinks: false
  terminationGracePeriodSeconds: 1
  containers:
    - name: client
      image: $client_image
      command: [bash, /clients/client, write]
      env:
        - {name: APPLICATION, value: $1}
        # So that hours of writes fit into the examples' volumes and memory.
        - {name: PAUSE_S, value: "0.1"}
        - {name: PASSWORD, valueFrom: {secretKeyRef: {name: $1, key: password}}}
      volumeMounts: [{name: clients, mountPath: /clients}]
  volumes: [{name: clients, configMap: {name: clients}}]
END
}

client() { k exec "$1-client" -- bash /clients/client "${@:2}"; }
new_password() { od -An -N16 -tx1 /dev/urandom | tr -d ' \n'; }
runs_on() { [ "$(field "pod/$1" .spec.nodeName)" = "$2" ] && is_ready "pod/$1"; }

# Changes whenever a container of an example is started anew.
incarnations() { k get pods -o 'jsonpath={.items[*].status.containerStatuses[*].containerID}'; }

await_examples_on() {
    local name
    for name in "${pods[@]}"; do eventually runs_on "$name" "$1"; done
}

start_examples() {
    local name
    create_marked <"$here/../examples/sync-class.yaml"
    k create configmap clients --from-file "$here/clients"
    steer_to "$refuge"
    for name in "${examples[@]}"; do
        k create secret generic "$name" --from-literal "password=$(new_password)" --from-literal "root-password=$(new_password)"
        steerable "$name" | k create -f -
    done
    await_examples_on "$refuge"
    for name in "${examples[@]}"; do start_client "$name"; done
    for name in "${examples[@]}"; do eventually is_ready "pod/$name-client"; done
    printf '%s\n' '| Application | After | Away, s | Acknowledged | Found |' '|---|---|--:|--:|--:|' >"$scratch/table"
    check_examples start
}

# check_examples AFTER: each takes writes again, and has all that it ever acknowledged.
check_examples() {
    local name figures failed=()
    for name in "${examples[@]}"; do
        client "$name" await 20
        figures=$(client "$name" check) || failed+=("$name")
        echo "| $name | $1 | ${figures// / | } |" | tee -a "$scratch/table"
    done
    [ ${#failed[@]} -eq 0 ] || fail "after $1, acknowledged writes were not found in ${failed[*]}"
}
