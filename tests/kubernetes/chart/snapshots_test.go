package chart

import (
	"encoding/base64"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	core "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"

	"holdfast/tests/kubernetes/rig"
)

func TestSnapshotsFollowTheClustersCRDs(t *testing.T) {
	t.Parallel()
	const single, group = "--api-versions=snapshot.storage.k8s.io/v1", "--api-versions=groupsnapshot.storage.k8s.io/v1"
	for _, variant := range []struct {
		values         []string
		single, groups bool
	}{
		{nil, false, false},
		{[]string{single}, true, false},
		{[]string{single, group}, true, true},
		{[]string{single, group, "snapshots.groups=false"}, true, false},
		{[]string{single, group, "snapshots.enabled=false"}, false, false},
		{[]string{"snapshots.enabled=true", "snapshots.groups=true"}, true, true},
		// `helm upgrade --reuse-values` of a released chart lacks these values.
		{[]string{single, group, "snapshots=null", "sidecars.snapshotter=null"}, false, false},
	} {
		manifest, pods := render(t, variant.values...)
		containers := pods["controller"].Spec.Containers
		sidecar := slices.IndexFunc(containers, func(it core.Container) bool { return it.Name == "snapshotter" })
		found := map[string]bool{}
		for _, object := range objects(t, manifest) {
			found[object.GetKind()] = true
		}
		singles := []bool{found["VolumeSnapshotClass"], strings.Contains(manifest, "[volumesnapshotcontents]"), sidecar >= 0}
		groups := []bool{found["VolumeGroupSnapshotClass"], strings.Contains(manifest, "[volumegroupsnapshotcontents]"),
			sidecar >= 0 && !slices.Contains(containers[sidecar].Args, "--feature-gates=CSIVolumeGroupSnapshot=false")}
		if slices.Contains(singles, !variant.single) || slices.Contains(groups, !variant.groups) {
			t.Errorf("%v: class, role and sidecar are %v for snapshots and %v for groups", variant.values, singles, groups)
		}
	}
}

func TestTheSnapshotMetadataServiceLeadsToItsSidecar(t *testing.T) {
	t.Parallel()
	const on, snapshots = "snapshots.metadata.enabled=true", "snapshots.enabled=true"
	const pem = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"
	caCert := func(text string) string {
		file := t.TempDir() + "/ca.crt"
		rig.Must(t, os.WriteFile(file, []byte(text), 0o600))
		return "--set-file=snapshots.metadata.caCert=" + file
	}
	if plain, _ := render(t, snapshots); strings.Contains(plain, "snapshot-metadata") || strings.Contains(plain, "tokenreviews") {
		t.Error("the sidecar is not opt-in")
	}
	for _, wrong := range [][]string{
		{"needs VolumeSnapshots", on, caCert(pem)},
		{"caCert", on, snapshots},
		{"caCert", on, snapshots, caCert("ca.crt")},
		// The object is public, and some tools write the key into the certificate's file.
		{"caCert", on, snapshots, caCert(pem + "-----BEGIN PRIVATE KEY-----\n")},
	} {
		_, err := helm("template", wrong[1:]...)
		// The error begins with the command line.
		if _, said, _ := strings.Cut(fmt.Sprint(err), "Error:"); !strings.Contains(said, wrong[0]) {
			t.Errorf("%v: %v", wrong, err)
		}
	}

	manifest, pods := render(t, on, snapshots, caCert(pem), "snapshots.metadata.tlsSecret=mine")
	var service core.Service
	var advertised map[string]string
	for _, object := range objects(t, manifest) {
		switch object.GetKind() + " " + object.GetName() {
		case "Service holdfast-snapshot-metadata":
			rig.Must(t, runtime.DefaultUnstructuredConverter.FromUnstructured(object.Object, &service))
		case "SnapshotMetadataService csi.holdfast.internal":
			advertised, _, _ = unstructured.NestedStringMap(object.Object, "spec")
		}
	}
	pod, port := pods["controller"], service.Spec.Ports[0]
	sidecar, volume := pod.Spec.Containers[len(pod.Spec.Containers)-1], pod.Spec.Volumes[len(pod.Spec.Volumes)-1]
	mount := sidecar.VolumeMounts[1]
	for what, holds := range map[string]bool{
		"address":  advertised["address"] == fmt.Sprintf("%s.%s.svc:%d", service.Name, service.Namespace, port.Port),
		"audience": advertised["audience"] != "",
		"caCert":   advertised["caCert"] == base64.StdEncoding.EncodeToString([]byte(pem)),
		"selector": labels.Equals(service.Spec.Selector, pod.Labels),
		"port":     port.TargetPort.StrVal == sidecar.Ports[0].Name && slices.Contains(sidecar.Args, fmt.Sprint("--port=", sidecar.Ports[0].ContainerPort)),
		"secret":   volume.Secret.SecretName == "mine" && *volume.Secret.Optional && mount.Name == volume.Name,
		"key":      slices.Contains(sidecar.Args, "--tls-key="+mount.MountPath+"/tls.key") && slices.Contains(sidecar.Args, "--tls-cert="+mount.MountPath+"/tls.crt"),
		"role":     strings.Contains(manifest, "[tokenreviews]") && strings.Contains(manifest, "[subjectaccessreviews]") && strings.Contains(manifest, "[snapshotmetadataservices]"),
	} {
		if !holds {
			t.Error("the", what, "is wrong")
		}
	}
}
