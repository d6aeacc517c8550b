# shellcheck shell=bash disable=SC2034,SC2154 # A part of ./cluster, whose variables it shares.
# Devices that fail, and file systems that cannot grow.

# replicated_pod NAME SOURCE: a StatefulSet of one pod, NAME-0, on the node that runs the example workloads.
replicated_pod() {
    k create -f - <<END
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: $1}
spec:
  selector: {matchLabels: {app: $1}}
  template:
    metadata: {labels: {app: $1}}
    spec:
      terminationGracePeriodSeconds: 1
      securityContext: ${pod_security-null}
      nodeSelector: {$MARK: steered}
      containers: [{name: tools, image: "$TOOLS_IMAGE", command: [sleep, infinity], $2}]
      volumes: [{name: data, $(claimed "$1")}]
END
}

in_devices_pod() { system exec "$(pod_of devices "$home")" -c devices -- "$@"; }

# read_device VOLUME: copies its device's record. It fails if `kubectl exec` has lost the output, which can happen.
read_device() { in_devices_pod cat "/run/holdfast/device/$1.json" >"$scratch/device" && [ -s "$scratch/device" ]; }

# kill_helper CLAIM: kills the helper process of the claim's device, and prints the device's type.
kill_helper() {
    eventually read_device "$(field "pvc/$1" .spec.volumeName)"
    in_devices_pod sh -c "kill -KILL $(sed -n 's/^  "helper": \([0-9]*\),/\1/p' "$scratch/device")"
    sed -n 's/^  "kind": "\(.*\)",/\1/p' "$scratch/device"
}

# The example workloads run on the same node, and must be unaffected. A kernel NBD device survives its helper, so its pod must stay.
lose_devices() {
    local name uid kind began
    claim lost-files ReadWriteOnce
    claim lost-block ReadWriteOnce holdfast "volumeMode: Block"
    replicated_pod lost-files 'volumeMounts: [{name: data, mountPath: /data}]'
    replicated_pod lost-block 'volumeDevices: [{name: data, devicePath: /disk}]'
    for name in lost-files lost-block; do eventually is_ready "pod/$name-0"; done
    fill lost-files-0
    inside lost-block-0 'echo kept | dd of=/disk conv=fsync status=none'
    for name in lost-files lost-block; do
        uid=$(uids_of "pod/$name-0") began=$SECONDS
        kind=$(kill_helper $name)
        if [ "$kind" = fuse ]; then
            eventually are_replaced "$uid" "pod/$name-0"
            eventually is_ready "pod/$name-0"
            echo "         $((SECONDS - began)) s after its helper was killed: $name is ready again" | tee -a "$scratch/steps"
            k get events --field-selector "reason=VolumeDeviceLost,involvedObject.uid=$uid" | grep "$name-0"
        else
            sleep 10
            [ "$(uids_of "pod/$name-0")" = "$uid" ] || fail "$name was restarted, although its device works"
        fi
    done
    verify lost-files-0
    inside lost-block-0 'head -c 4 /disk | grep -x kept' || fail "the raw block volume has lost its data"
    remove {statefulset,pvc}/lost-{files,block}
}

step_lost_device() {
    have_examples
    steer_to "$home"
    undisturbed "other devices lost" lose_devices
}

# Linux cannot expand a mounted ext4 that has the feature sparse_super2.
step_failed_growth() {
    class fixed 'csi.storage.k8s.io/fstype: ext4, mkfsOptions: "-O sparse_super2"'
    claim fixed ReadWriteOnce holdfast-test-fixed
    ready_pod fixed "$victim" "$(claimed fixed)"
    fill fixed
    k patch pvc/fixed -p '{"spec": {"resources": {"requests": {"storage": "2Gi"}}}}'
    eventually matches pvc/fixed '.status.conditions[*].message' resize2fs
    remove pod/fixed
    ready_pod fixed "$refuge" "$(claimed fixed)"
    verify fixed
    matches pvc/fixed .status.capacity.storage '^1Gi$' || fail "the claim reports a size that its file system lacks"
    remove pod/fixed pvc/fixed storageclass/holdfast-test-fixed
}
