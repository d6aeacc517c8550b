package driver

import (
	"crypto/rand"
	"encoding/json"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	core "k8s.io/api/core/v1"

	"holdfast/tests/kubernetes/rig"
)

var backupClass = map[string]string{"type": "backup", "target": "vault"}

// newVault returns a directory that is laid out like the chart's mount of Secrets, and has the target's data below "data".
func newVault(t *testing.T) string {
	dir := t.TempDir()
	rig.Run(t, "mkdir", dir+"/vault", dir+"/data")
	rig.Must(t, os.WriteFile(dir+"/vault/key", []byte(rig.Run(t, "openssl", "rand", "-base64", "32")), 0o600))
	return dir
}

// declareTarget adds the target "vault" as the chart does.
func declareTarget(t *testing.T, m *rig.Machine, vault, rate string) {
	declared, _ := json.Marshal(map[string]string{"name": "vault", "url": "file://" + vault + "/data", "rate": rate})
	ready := t.TempDir() + "/ready"
	targets := m.Spawn("targets", m.Command(rig.Holdfast(t), "kubernetes", "targets", "--data-dir", m.DataDir(),
		"--target", string(declared), "--secrets", vault, "--ready-file", ready))
	rig.Eventually(t, "the target is added", func() error { return os.Remove(ready) })
	targets.End(syscall.SIGTERM)
}

func backUp(t *testing.T, m *rig.Machine, v *rig.Volume, name string) (*csi.Snapshot, error) {
	made, err := m.Controller.CreateSnapshot(t.Context(), &csi.CreateSnapshotRequest{Name: name, SourceVolumeId: v.ID, Parameters: backupClass})
	return made.GetSnapshot(), err
}

func listed(t *testing.T, m *rig.Machine, id string) []*csi.ListSnapshotsResponse_Entry {
	t.Helper()
	found, err := m.Controller.ListSnapshots(t.Context(), &csi.ListSnapshotsRequest{SnapshotId: id})
	rig.Must(t, err)
	return found.Entries
}

func TestABackupOutlivesItsVolumeAndRestoresInAnotherCluster(t *testing.T) {
	t.Parallel()
	c, vault, ctx := rig.Start(t, 1), newVault(t), t.Context()
	m, v := c.Machines[0], c.Create("db", 16*mib, rig.Block(), map[string]string{"local": "true"})
	_, err := backUp(t, m, v, "monday")
	refused(t, err, codes.FailedPrecondition, "vault")
	declareTarget(t, m, vault, "1GiB")
	_, err = m.Groups.CreateVolumeGroupSnapshot(ctx, &csi.CreateVolumeGroupSnapshotRequest{Name: "all", SourceVolumeIds: []string{v.ID}, Parameters: backupClass})
	refused(t, err, codes.InvalidArgument, "cannot be a backup")

	device := m.Mount(v)
	rig.Must(t, put(device, "first"))
	first, err := backUp(t, m, v, "monday")
	rig.Must(t, rig.Unless(err == nil && first.SizeBytes == 16*mib && first.SourceVolumeId == v.ID, first, err))
	rig.Must(t, put(device, "later"))
	m.Unmount(v)
	remove(t, m, v)
	rig.Eventually(t, "the upload is complete", func() error {
		again, err := backUp(t, m, v, "monday")
		return rig.Unless(again.GetReadyToUse() && again.SnapshotId == first.SnapshotId && again.CreationTime.AsTime().Equal(first.CreationTime.AsTime()), again, err)
	})

	id, m := first.SnapshotId, rig.Start(t, 1).Machines[0]
	declareTarget(t, m, vault, "1GiB")
	rig.Must(t, rig.Unless(listed(t, m, id)[0].Snapshot.ReadyToUse))
	class := map[string]string{"replicas": "3", "minReplicas": "2", "backupTarget": "vault", "backupSchedules": "daily=1d/3", "protectionRetention": "2h"}
	create := func(name string, source *csi.VolumeContentSource, least, most int64, parameters map[string]string) (*csi.Volume, error) {
		made, err := m.Controller.CreateVolume(ctx, &csi.CreateVolumeRequest{Name: name, VolumeContentSource: source, Parameters: parameters,
			CapacityRange: &csi.CapacityRange{RequiredBytes: least, LimitBytes: most}, VolumeCapabilities: []*csi.VolumeCapability{v.Capability}})
		return made.GetVolume(), err
	}
	_, err = create("small", fromSnapshot(id), 0, 8*mib, nil)
	refused(t, err, codes.OutOfRange, "exceeds the limit")
	_, err = create("sectors", fromSnapshot(id), 0, 0, map[string]string{"blockSize": "4096"})
	refused(t, err, codes.InvalidArgument, "block size")
	_, err = create("orphan", nil, 16*mib, 0, map[string]string{"backupTarget": "absent", "protectionRetention": "1d"})
	refused(t, err, codes.FailedPrecondition, "absent")
	restored, err := create("restored", fromSnapshot(id), 32*mib, 0, class)
	rig.Must(t, rig.Unless(restored.GetCapacityBytes() == 32*mib && restored.VolumeContext["pendingMinReplicas"] == "2", restored, err))
	holds(t, m.Mount(&rig.Volume{Name: "restored", ID: restored.VolumeId, Capability: v.Capability}), "first")
	_, err = create("restored", nil, 32*mib, 0, class)
	refused(t, err, codes.AlreadyExists, "different")
	_, err = create("restored", fromSnapshot(id), 64*mib, 0, class)
	refused(t, err, codes.AlreadyExists, "size")
	rig.Eventually(t, "a clone of the restored volume", func() error {
		_, err := create("cloned", fromVolume(restored.VolumeId), 0, 0, class)
		return err
	})

	// A retry needs no backup, and completes the policy.
	for range 2 {
		_, err = m.Controller.DeleteSnapshot(ctx, &csi.DeleteSnapshotRequest{SnapshotId: id})
		rig.Must(t, rig.Unless(err == nil && len(listed(t, m, id)) == 0, err))
	}
	rig.Run(t, rig.Holdfast(t), "volume", "unprotect", "restored", "--data-dir", m.DataDir())
	again, err := create("restored", fromSnapshot(id), 32*mib, 0, class)
	rig.Must(t, rig.Unless(again.GetVolumeId() == restored.VolumeId, again, err))
	_, err = create("late", fromSnapshot(id), 0, 0, nil)
	refused(t, err, codes.NotFound, "no backup")
	var volumes []struct {
		Name      string
		Placement struct{ Local bool }
		Backups   struct {
			Target string `json:"protected_to"`
		}
	}
	var schedules []struct{ Keep int }
	rig.Must(t, m.Ask(&volumes, "volume", "list"))
	rig.Must(t, m.Ask(&schedules, "backup", "schedule", "list"))
	rig.Must(t, rig.Unless(len(schedules) == 2 && schedules[0].Keep == 3, schedules))
	for _, it := range volumes {
		// A running base backup is listed as the export of its snapshot.
		rig.Must(t, rig.Unless(strings.Contains(it.Name, "@") || it.Backups.Target == "vault" && !it.Placement.Local, volumes))
	}
}

func TestAFailingUploadIsReportedAndCanBeCancelled(t *testing.T) {
	t.Parallel()
	c, vault := rig.Start(t, 1), newVault(t)
	m, v := c.Machines[0], c.Create("db", 16*mib, rig.Block(), nil)
	declareTarget(t, m, vault, "1GiB")
	rig.Must(t, put(m.Mount(v), rand.Text()))
	// A file has the name of the directory that the data would go to.
	_, volumeID, _ := strings.Cut(v.ID, ".")
	rig.Run(t, "install", "-D", "/dev/null", vault+"/data/volumes/"+volumeID+"/packs")
	started, err := backUp(t, m, v, "monday")
	rig.Must(t, rig.Unless(err == nil && !started.ReadyToUse, started, err))
	rig.Eventually(t, "the failure is reported", func() error {
		_, err = backUp(t, m, v, "monday")
		return rig.Unless(err != nil)
	})
	refused(t, err, codes.Internal, "packs")
	rig.Must(t, rig.Unless(!listed(t, m, started.SnapshotId)[0].Snapshot.ReadyToUse))
	_, err = m.Controller.CreateVolume(t.Context(), &csi.CreateVolumeRequest{Name: "early", VolumeContentSource: fromSnapshot(started.SnapshotId),
		VolumeCapabilities: []*csi.VolumeCapability{v.Capability}})
	refused(t, err, codes.Unavailable, "still being uploaded")

	_, err = m.Controller.DeleteSnapshot(t.Context(), &csi.DeleteSnapshotRequest{SnapshotId: started.SnapshotId})
	rig.Must(t, err)
	var transfers []any
	rig.Must(t, m.Ask(&transfers, "backup", "status"))
	rig.Must(t, rig.Unless(len(transfers) == 0 && len(listed(t, m, started.SnapshotId)) == 0, transfers))
}

// The claim is recorded after the protection's base backup, and no later backup takes the record to the target.
func TestANewClusterGetsTheClaimOfAProtectedVolume(t *testing.T) {
	t.Parallel()
	c, vault := rig.Start(t, 1), newVault(t)
	m := c.Machines[0]
	declareTarget(t, m, vault, "1GiB")
	v := c.Create("db", 16*mib, rig.Block(), map[string]string{"backupTarget": "vault", "protectionRetention": "1d"})
	device := m.Mount(v)
	rig.Eventually(t, "the base is complete", func() error {
		var protection struct{ State string }
		err := m.Ask(&protection, "volume", "protection", "db")
		return rig.Unless(protection.State == "current", protection, err)
	})
	rig.Must(t, put(device, "shipped"))
	label, _ := json.Marshal(map[string]any{"labels": map[string]string{"kubernetes-objects": `{"namespace":"shop","claim":"data","volume":"pv"}`}})
	rig.Must(t, m.Post("/v1/volumes/db/labels", label))
	m.Unmount(v)

	restore := func(m *rig.Machine, flags ...string) (string, error) {
		said, err := exec.Command(rig.Holdfast(t), append([]string{"kubernetes", "restore", "--data-dir", m.DataDir()}, flags...)...).Output()
		return string(said), err
	}
	old, m := m, rig.Start(t, 1).Machines[0]
	declareTarget(t, m, vault, "1GiB")
	rig.Eventually(t, "the target has the claim", func() error {
		said, err := restore(m, "--dry-run")
		return rig.Unless(strings.Contains(said, "claim shop/data would be restored"), said, err)
	})
	old.Processes["node"].End(syscall.SIGTERM)
	_, err := restore(m, "--namespace", "blog")
	rig.Must(t, rig.Unless(err != nil, "a namespace without claims was accepted"))
	objects, err := restore(m)
	rig.Must(t, err)
	again, err := restore(m)
	rig.Must(t, rig.Unless(err == nil && again == objects, objects, again, err))
	var volume core.PersistentVolume
	rig.Must(t, json.Unmarshal([]byte(strings.Split(objects, "\n")[1]), &volume))
	rig.Must(t, rig.Unless(volume.Name == "pv" && volume.Spec.ClaimRef.Namespace == "shop" && volume.Spec.Capacity.Storage().Value() == 16*mib, objects))
	holds(t, m.Mount(&rig.Volume{Name: "db", ID: volume.Spec.CSI.VolumeHandle, Capability: v.Capability}), "shipped")
}
