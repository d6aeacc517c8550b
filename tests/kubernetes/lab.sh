# shellcheck shell=bash disable=SC2154 # A part of ./lab, whose variables it shares.
# An API server that has the chart's objects, and Holdfast's processes in place of the chart's pods. No kubelet,
# scheduler or controller manager runs, so these functions write what those would.
declare -A pids=()
loops=() work=$(mktemp -d) SYSTEM=holdfast-system
export KUBECONFIG=$work/admin.conf KUBECACHEDIR=$work/cache HELM_CACHE_HOME=$work/helm HELM_CONFIG_HOME=$work/helm
cd "$work" || exit

finish() {
    [ $? = 0 ] || { tail -n 5 {control,node}*.log; hf status; events; } || true
    stop "${!pids[@]}"
    [ ${#loops[@]} = 0 ] || losetup -d "${loops[@]}"
    rm -rf "$work"
}
trap finish EXIT
trap 'exit 1' INT TERM
trap 'echo "lab: line $LINENO failed: $BASH_COMMAND" >&2' ERR

fail() { echo "lab: $*" >&2 && exit 1; }
not() { ! "$@"; }
# says PATTERN COMMAND...: the command prints this, whether or not it succeeds.
says() { said=$(trap - ERR && "${@:2}" 2>&1) || true && grep -qE -- "$1" <<<"$said"; }
eventually() {
    local until=$((SECONDS + 120))
    until "$@" &>/dev/null; do
        ((SECONDS < until)) || fail "timed out: $* ${said-}"
        sleep 1
    done
}
# start NAME COMMAND...
start() { "${@:2}" &>>"$1.log" </dev/null & pids[$1]=$!; }
stop() {
    local name children
    for name; do
        [ -n "${pids[$name]-}" ] || continue
        mapfile -t children < <(pgrep -P "${pids[$name]}" || true)
        { kill -KILL "${pids[$name]}" "${children[@]}" && wait "${pids[$name]}"; } 2>/dev/null || true
        unset "pids[$name]"
    done
}

k() { kubectl --namespace $SYSTEM "$@"; }
create() { k create -f - <<<"$1" >/dev/null; }
events() { kubectl get events --all-namespaces -o custom-columns=:involvedObject.name,:reason,:message --no-headers; }
is_tainted() { says no-node kubectl get node "$1" -o 'jsonpath={.spec.taints}'; }
hf() { HOLDFAST_API=$work/dir1/node/api.sock timeout 60 "$HOLDFAST_BIN" "$@"; }
id_of() { hf node list -o json | jq -er --arg name "$1" '.[] | select(.name == $name and .online).id'; }

# kubeconfig NAME TOKEN
kubeconfig() {
    echo "{apiVersion: v1, kind: Config, current-context: lab, users: [{name: lab, user: {token: '$2'}}],
        contexts: [{name: lab, context: {cluster: lab, user: lab, namespace: $SYSTEM}}],
        clusters: [{name: lab, cluster: {server: 'https://127.0.0.1:6443', certificate-authority: '$work/ca.crt'}}]}" >"$1.conf"
}
# shellcheck disable=SC2120 # Some parts pass values.
chart() { helm upgrade --install holdfast "$here/../../deploy/chart" --create-namespace --set image.repository=holdfast "$@" >/dev/null; }

# api_server [OPTION...]
api_server() {
    local token certify=(openssl req -x509 -newkey rsa:2048 -nodes -days 2)
    "${certify[@]}" -subj /CN=authority -keyout ca.key -out ca.crt 2>/dev/null
    "${certify[@]}" -subj /CN=api -keyout tls.key -out tls.crt -CA ca.crt -CAkey ca.key \
        -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1 2>/dev/null
    token=$(openssl rand -hex 16)
    echo "$token,admin,admin,system:masters" >tokens.csv
    kubeconfig admin "$token"
    start etcd etcd --data-dir etcd --unsafe-no-fsync --log-level error
    start api kube-apiserver --etcd-servers http://127.0.0.1:2379 --bind-address 127.0.0.1 --advertise-address 10.200.0.100 \
        --endpoint-reconciler-type none --cert-dir certs --tls-cert-file tls.crt --tls-private-key-file tls.key \
        --token-auth-file tokens.csv --authorization-mode RBAC --allow-privileged --service-cluster-ip-range 10.202.0.0/24 \
        --service-account-key-file tls.crt --service-account-signing-key-file tls.key \
        --service-account-issuer https://kubernetes.default.svc --disable-admission-plugins ServiceAccount,TaintNodesByCondition "$@"
    eventually kubectl get --raw /readyz
    chart
    kubeconfig controller "$(k create token holdfast-controller)"
}

# pod COMPONENT N [ACCOUNT]: a running pod on nodeN, and a kubeconfig with its token.
pod() {
    local name=holdfast-$1-$2 account=holdfast-${3-node}
    create "{apiVersion: v1, kind: Pod, spec: {nodeName: node$2, serviceAccountName: $account, containers: [{name: main, image: none}]},
        metadata: {name: $name, labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: $1}}}"
    k patch pod "$name" --subresource status >/dev/null \
        -p "status: {phase: Running, podIPs: [{ip: 127.0.1.$2}], conditions: [{type: Ready, status: 'True'}]}"
    [ "$1" = guard ] || kubeconfig "$1$2" "$(k create token "$account" --bound-object-kind Pod --bound-object-name "$name")"
}

machine() { create "{apiVersion: v1, kind: Node, metadata: {name: node$1}}" && pod node "$1" && pod guard "$1"; }

# node_pod N NODE_DIR [OPTION...]: runs the init container, and then becomes the node.
node_pod() {
    mkdir -p "$2"
    KUBECONFIG=node$1.conf "$HOLDFAST_BIN" kubernetes prepare "--name=node$1" "--ip=127.0.1.$1" --nodes=holdfast-node \
        --selector=app.kubernetes.io/component=node --config-map=holdfast-founder "--lot=$work/$2/lot" "--data-dir=$work/$2/node" \
        "${@:3}" >"$2.toml"
    exec "$HOLDFAST_BIN" node "--config=$2.toml" --nbd=none "--api=127.0.1.$1:10829" "--data-dir=$work/$2/node" \
        --wal-segment-mib 4 --wal-segments 8 --capacity 1GiB --poll-us 0
}
boot() { stop "node$1" && start "node$1" node_pod "$@"; }

# control FORGET_AFTER
control() {
    stop control
    start control env KUBECONFIG=controller.conf "$HOLDFAST_BIN" kubernetes control "--api=$work/dir1/node/api.sock" \
        --lost-nodes=pods --nodes=holdfast-node --config-map=holdfast-founder --guards=holdfast-guard "--forget-after=$1"
}

# Three nodes with the volume db, and a controller that forgets a machine after five seconds.
cluster() {
    local n
    for n in 1 2 3; do machine $n; done
    k patch daemonset holdfast-node --subresource status -p 'status: {desiredNumberScheduled: 3}' >/dev/null
    for n in 1 2 3; do boot $n dir$n; done
    for n in 1 2 3; do eventually id_of node$n; done
    rm dir?/lot
    control 5s
    head -c 4M /dev/urandom >db.raw
    hf volume import db db.raw --replicas 3 --min-replicas 2 &>/dev/null
    for n in 1 2 3; do eventually is_listed $n; done
}
is_listed() { says "member.$(id_of "node$1")" k get configmap holdfast-founder -o yaml; }

has_no_alerts() { "$here/../monitoring/no-alerts" "$work"/*/node/api.sock; }

is_whole() {
    eventually hf kubernetes check healthy
    eventually has_healthy_status hf
    eventually hf volume export db back.raw --overwrite
    cmp db.raw back.raw
}

# device NAME: a raw device at $work/NAME.
device() {
    truncate -s 2G "$1.img"
    loops+=("$(losetup --find --show "$1.img")")
    ln -s "${loops[-1]}" "$1"
}
