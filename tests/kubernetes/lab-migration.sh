# shellcheck shell=bash disable=SC2154 # A part of ./lab, whose variables it shares.
# Migrations of the claim `data`. Kubernetes' own controllers bind the claims, and the image's script copies
# from the directory old/NODE to the directory new.
COPIER=holdfast-migrate-data

field() { kubectl get "$1" --ignore-not-found -o "jsonpath={$2}"; }
migrate() { PATH=$work/bin:$PATH timeout 300 "$here/../../deploy/kubectl-holdfast" migrate data --yes "$@"; }
# refuses PATTERN COMMAND...
refuses() {
    if "${@:2}" &>refusal || ! grep -qE -- "$1" refusal; then fail "this was not refused: $* $(<refusal)"; fi
}

# reserve VOLUME CLASS CLAIM SOURCE
reserve() {
    create "$(persistent_volume "$1" "$4, storageClassName: $2, persistentVolumeReclaimPolicy: Delete, claimRef: {namespace: $SYSTEM, name: $3}")"
}

# data_claim CLASS: creates the claim as Terraform does.
data_claim() {
    k create --field-manager HashiCorp -f - >/dev/null <<<"{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data},
        spec: {storageClassName: $1, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}"
    eventually says Bound field pvc/data .status.phase
}

# application NODE
application() {
    create "{apiVersion: v1, kind: Pod, metadata: {name: app, ownerReferences: [{apiVersion: apps/v1, kind: StatefulSet,
        name: app, uid: app, controller: true}]}, spec: {nodeName: $1, terminationGracePeriodSeconds: 0,
        containers: [{name: main, image: none}], volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]}}"
}

# copier_status PHASE STATE
copier_status() {
    k patch pod $COPIER --subresource status --type merge -p "status: {phase: $1, conditions: [{type: Ready, status: 'True'}],
        containerStatuses: [{name: copy, image: none, imageID: '', ready: true, restartCount: 0, state: $2}]}"
}

# Stands in for the kubelet. The pod stays without a node, so the API server deletes it at once.
run_copiers() {
    local node script=''
    set +e && trap - ERR
    while sleep 1; do
        case $(field pod/$COPIER .status.phase) in
        Pending)
            says Bound field pvc/$COPIER .status.phase || continue
            [ -z "$script" ] || kill "$script"
            node=$(field pod/$COPIER '..matchFields[0].values[0]')
            rm -rf scratch && mkdir -p scratch new "old/${node:=node1}"
            sed "s,/work,./scratch,g; s,/dev/termination-log,scratch/message,; s,/source,./old/$node,g; s,/target,./new,g" \
                "$here/../../deploy/image/copy" >copy
            PATH=$work/bin:$PATH setpriv --pdeathsig KILL sh copy serve &>copy.log &
            script=$!
            copier_status Running '{running: {}}'
            ;;
        Running)
            ! kill -0 "$script" || continue
            wait "$script"
            copier_status Succeeded "{terminated: {exitCode: $?, message: '$(cat scratch/message)'}}"
            script=''
            ;;
        esac
    done
}

# While the file `cut` exists, the request for the last pass is lost.
migration_rig() {
    mkdir -p bin old/node1 && echo row >old/node1/table && ln -s "$HOLDFAST_BIN" bin/holdfast
    cat >bin/kubectl <<END
#!/bin/bash
case \$* in
*' exec '*finish*) [ ! -e cut ] || exit 1 ;;&
*' exec '*) until [ "\$1" = -- ]; do shift; done && exec sh copy "\${@:3}" ;;
*' logs '*) cat copy.log ;;
*) exec $(command -v kubectl) "\$@" ;;
esac
END
    chmod +x bin/kubectl
    start manager kube-controller-manager --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0 \
        --controllers persistentvolume-binder,pvc-protection --pvclaimbinder-sync-period 2s --flex-volume-plugin-dir flex
    start kubelet run_copiers
}

part_migration_source() {
    local n
    migration_rig
    for n in 1 2; do
        create "{apiVersion: v1, kind: Node, metadata: {name: node$n}, status: {conditions: [{type: Ready, status: 'True'}]}}"
        create "{apiVersion: storage.k8s.io/v1, kind: CSINode, metadata: {name: node$n}, spec: {drivers: [{name: csi.holdfast.internal, nodeID: a}]}}"
    done
    reserve old manual data 'hostPath: {path: /srv/data}'
    reserve new holdfast $COPIER 'csi: {driver: csi.holdfast.internal, volumeHandle: new}'
    data_claim manual
    refuses 'may be on any node' migrate
    application node1
    uses_credentials
    touch cut
    refuses 'its pods can run' migrate
    rm cut
    eventually application node2
    refuses 'the data is on the node node1' migrate
    k delete pod app >/dev/null
    # The path loses its files, and then leads to another directory.
    mv old/node1/table .
    refuses 'the copy has some' migrate
    # The script also protects the copy from a command that asks for no survey.
    sh copy catch-up
    eventually says refused field pod/$COPIER ..terminated.message
    mv table old/node1 && mv old/node1 unmounted && mkdir old/node1 && touch old/node1/other
    refuses 'its directory or device was' migrate
    cmp unmounted/table new/table
    k delete pod $COPIER >/dev/null
    rm -r old/node1 && mv unmounted old/node1 && echo last >>old/node1/table
    migrate &>migrate.log
    cmp old/node1/table new/table
    [ "$(field pvc/data .spec.volumeName) $(field pv/new .spec.persistentVolumeReclaimPolicy)" = 'new Retain' ]
}

# The context is in the second of two files, its plugin has a relative path, and the plugin's first tokens have expired.
uses_credentials() {
    mkdir user
    cat >user/plugin <<END
#!/bin/sh
token=$(cut -d, -f1 tokens.csv)
[ "\$(cat /proc/\$PPID/comm)" != kubectl ] || touch $work/renewed
[ -e $work/renewed ] || token=expired
echo '{"apiVersion": "client.authentication.k8s.io/v1", "kind": "ExecCredential", "status": {"token": "'\$token'"}}'
END
    chmod +x user/plugin
    echo '{apiVersion: v1, kind: Config, users: [{name: lab, user: {exec:
        {apiVersion: client.authentication.k8s.io/v1, command: ./plugin, interactiveMode: Never}}}]}' >user/config
    KUBECONFIG=$work/user/config:$KUBECONFIG HTTPS_PROXY=http://127.0.0.1:9 migrate --dry-run 2>&1 | grep "$SYSTEM/data moves" >/dev/null
    [ -e renewed ]
    # kubectl ignores a missing file.
    KUBECONFIG=$work/missing:$KUBECONFIG refuses 'does not exist' migrate -n default
}

source_of() { hf volume show "$1" -o json | jq -r '"csi: {driver: csi.holdfast.internal, volumeHandle: \(.name).\(.id)}"'; }
has_stored() { hf backup list "$1" -o json | jq -e ".[0].settings.labels | $2"; }
# On a second cluster, which reads the first one's target.
elsewhere() { HOLDFAST_API=$work/dir2/node/api.sock timeout 60 "$HOLDFAST_BIN" "$@"; }
chosen() { jq -r '.spec.csi.volumeHandle // empty | split(".")[0]'; }

part_migration_restore() {
    local n name vault=(backup target add vault "file://$work/vault" --key-file key)
    migration_rig
    for n in 1 2; do
        start node$n "$HOLDFAST_BIN" node --nbd=none "--data-dir=$work/dir$n/node" --api=127.0.1.$n:10829 --listen=127.0.1.$n:10819 \
            --wal-segment-mib 4 --wal-segments 8 --capacity 1GiB --poll-us 0
    done
    mkdir vault && openssl rand -hex 32 >key
    eventually hf "${vault[@]}"
    eventually elsewhere "${vault[@]}" --read-only
    start control env KUBECONFIG=controller.conf "$HOLDFAST_BIN" kubernetes control "--api=$work/dir1/node/api.sock" --lost-nodes=leave
    for name in old new; do hf volume create $name --size 4MiB &>/dev/null; done
    hf backup create old &>/dev/null
    reserve old narrow data "$(source_of old)"
    reserve new holdfast $COPIER "$(source_of new)"
    data_claim narrow
    eventually has_stored old '."kubernetes-claim"'
    migrate &>migrate.log
    has_stored old '."kubernetes-replaced-by" and (."kubernetes-claim" | not)' >/dev/null
    grep -q 'patch persistentvolume old' migrate.log
    # Only the old volume has backups, and later it has the newest one.
    eventually says 'replaced by new.*--volume' elsewhere kubernetes restore --dry-run
    for name in new old; do hf backup create $name --name later &>/dev/null; done
    eventually has_stored new '."kubernetes-claim" == "data"'
    [ "$(elsewhere kubernetes restore | chosen)" = new ]
    [ "$(hf kubernetes rebind <<<'{"items": []}' | chosen)" = new ]
    elsewhere volume delete new &>/dev/null
    [ "$(elsewhere kubernetes restore --volume old | chosen)" = old ]
    elsewhere volume delete old &>/dev/null
    # The user goes back to the old volume.
    k delete pvc data >/dev/null
    k patch pv old --type merge -p 'spec: {claimRef: null}' >/dev/null
    data_claim narrow
    eventually has_stored new '."kubernetes-replaced-by"'
    eventually has_stored old '."kubernetes-replaced-by" | not'
    [ "$(elsewhere kubernetes restore | chosen)" = old ]
}
