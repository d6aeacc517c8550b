package chart

import (
	"slices"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
)

func TestOnlyTheTargetsPodGetsATargetsSecret(t *testing.T) {
	t.Parallel()
	manifest, pods := render(t, "--values="+deploy+"/values/backups.yaml", "snapshots.enabled=true", "snapshots.groups=true",
		"backupTargets.another.url=s3://b", "backupTargets.another.endpoint=http://s3.invalid", "backupTargets.another.secret=second")
	pod, secrets := pods["targets"].Spec, map[string]string{}
	for _, mount := range pod.Containers[0].VolumeMounts {
		for _, volume := range pod.Volumes {
			if volume.Name == mount.Name && volume.Secret != nil {
				secrets[mount.MountPath] = volume.Secret.SecretName
			}
		}
	}
	if secrets["/secrets/offsite"] != "holdfast-offsite" || secrets["/secrets/another"] != "second" || *pod.AutomountServiceAccountToken {
		t.Error("the pod has the Secrets", secrets)
	}
	const declared = `--target={"endpoint":"https://s3.example.com","name":"offsite","url":"s3://backups/holdfast"}`
	if !slices.Contains(pod.Containers[0].Args, declared) || strings.Count(manifest, `secretName: "holdfast-offsite"`) != 1 {
		t.Error("the pod has the arguments", pod.Containers[0].Args)
	}
	var classes []string
	for _, object := range objects(t, manifest) {
		if object.GetName() == "holdfast-offsite" {
			parameters, _, _ := unstructured.NestedStringMap(object.Object, "parameters")
			classes = append(classes, object.GetKind(), parameters["type"], parameters["target"])
		}
	}
	if strings.Join(classes, " ") != "VolumeSnapshotClass backup offsite" {
		t.Error("the classes of backups are", classes)
	}
}
