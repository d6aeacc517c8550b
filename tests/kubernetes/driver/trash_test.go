package driver

import (
	"fmt"
	"os/exec"
	"path"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"

	"holdfast/tests/kubernetes/rig"
)

func TestEphemeralClaimsAndAClassBypassTheTrash(t *testing.T) {
	t.Parallel()
	m := rig.Start(t, 1).Machines[0]
	rig.Must(t, m.Ask(nil, "cluster", "defaults", "--trash", "1h"))
	var objects sync.Map
	kubeconfig := rig.StubAPI(t, func(_, at string) string {
		object, _ := objects.Load(path.Base(path.Dir(at)) + "/" + path.Base(at))
		text, _ := object.(string)
		return text
	})
	driver := exec.Command(rig.Holdfast(t), "csi", "--part=controller", "--endpoint", m.Dir+"/claims.sock", "--data-dir", m.DataDir())
	driver.Env = []string{"KUBECONFIG=" + kubeconfig, "CSI_CLAIMS=true"}
	m.Spawn("claims", driver)
	connection, err := rig.Dial(m.Dir + "/claims.sock")
	rig.Must(t, err)
	defer connection.Close()
	controller := csi.NewControllerClient(connection)

	objects.Store("pods/job", `{"metadata": {"name": "job", "uid": "job"}, "spec": {"containers": [], "volumes": [
		{"name": "scratch", "ephemeral": {}}, {"name": "data", "persistentVolumeClaim": {"claimName": "job-data"}}]}}`)
	objects.Store("pods/broken", `"no pod"`)
	var kept []string
	for n, it := range []struct {
		claim, pod, trash string
		isNamesake, stays bool
	}{
		{claim: "job-scratch", pod: "job", trash: "true"},
		{claim: "db", trash: "false"},
		{claim: "job-scratch", pod: "job", trash: "true", isNamesake: true, stays: true},
		{claim: "job-data", pod: "job", trash: "true", stays: true},
		{claim: "gone-scratch", pod: "gone", trash: "true", stays: true},
		{claim: "broken-scratch", pod: "broken", trash: "true", stays: true},
		{claim: "short", trash: "true", stays: true},
	} {
		uid, owner := fmt.Sprint("uid", n), ""
		name := "pvc-" + uid
		if it.isNamesake {
			uid = "later"
		}
		if it.pod != "" {
			owner = fmt.Sprintf(`{"apiVersion": "v1", "kind": "Pod", "name": %[1]q, "uid": %[1]q, "controller": true}`, it.pod)
		}
		objects.Store("persistentvolumeclaims/"+it.claim, fmt.Sprintf(`{"metadata": {"name": %q, "uid": %q, "ownerReferences": [%s]}}`, it.claim, uid, owner))
		made, err := controller.CreateVolume(t.Context(), &csi.CreateVolumeRequest{Name: name, VolumeCapabilities: []*csi.VolumeCapability{rig.Block()},
			Parameters: map[string]string{"trash": it.trash, "csi.storage.k8s.io/pvc/namespace": "ci", "csi.storage.k8s.io/pvc/name": it.claim}})
		rig.Must(t, err)
		objects.Delete("persistentvolumeclaims/" + it.claim)
		objects.Store("persistentvolumes/"+name, fmt.Sprintf(`{"metadata": {"name": %q}, "spec": {"capacity": {"storage": "10Gi"}, "volumeMode": "Block",
			"claimRef": {"namespace": "ci", "name": %q}, "csi": {"driver": %q, "volumeHandle": %q}}}`, name, it.claim, rig.Driver, made.Volume.VolumeId))
		for range 2 {
			_, err = controller.DeleteVolume(t.Context(), &csi.DeleteVolumeRequest{VolumeId: made.Volume.VolumeId})
			rig.Must(t, err)
		}
		if it.stays {
			kept = append(kept, name)
		}
	}
	expect := func(wanted []string, words ...string) {
		t.Helper()
		var volumes []struct{ Name string }
		rig.Must(t, m.Ask(&volumes, words...))
		var names []string
		for _, it := range volumes {
			names = append(names, it.Name)
		}
		if !slices.Equal(names, wanted) {
			t.Errorf("%v lists %v, not %v", words, names, wanted)
		}
	}
	expect(kept, "volume", "list", "--deleted")
	expect(kept, "volume", "purge", "--selector", "kubernetes-namespace=ci", "--dry-run")

	// No controller has recorded these claims, so each returns only by the name of its volume.
	undelete := func(flags ...string) string {
		command := exec.Command(rig.Holdfast(t), append([]string{"kubernetes", "undelete", "--data-dir", m.DataDir()}, flags...)...)
		command.Stdin = strings.NewReader(`{"items": []}`)
		said, _ := command.CombinedOutput()
		return string(said)
	}
	if said := undelete("-n", "ci"); !strings.Contains(said, "unless --volume names one") {
		t.Error(said)
	}
	expect(kept, "volume", "list", "--deleted")
	last := len(kept) - 1
	said := undelete("--volume", kept[last])
	for _, part := range []string{"of claim ci/short is being undeleted", `"kind":"PersistentVolumeClaim"`, `"volumeMode":"Block"`} {
		if !strings.Contains(said, part) {
			t.Errorf("the undelete does not print %s: %s", part, said)
		}
	}
	expect(kept[:last], "volume", "list", "--deleted")
}
