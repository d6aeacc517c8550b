package driver

import (
	"strings"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"

	"holdfast/tests/kubernetes/rig"
)

// The scheduler lets a claim be provisioned only if it is within the class's maximum volume size.
func TestTheSchedulerLeavesRefusalsToTheDriver(t *testing.T) {
	t.Parallel()
	c, ctx := rig.Start(t, 1), t.Context()
	m := c.Machines[0]
	capacity := func(node string, class map[string]string) (free, largest int64) {
		found, err := m.Controller.GetCapacity(ctx, &csi.GetCapacityRequest{Parameters: class,
			AccessibleTopology: &csi.Topology{Segments: map[string]string{rig.Driver + "/node": node}}})
		rig.Must(t, err)
		return found.AvailableCapacity, found.MaximumVolumeSize.GetValue()
	}
	free, largest := capacity(m.Name, nil)
	v := c.Create("large", 2*free, rig.Block(), nil)
	clone(t, m, v, "copy", fromVolume(v.ID), 0)
	if free == 0 || largest < 2*free {
		t.Errorf("a clone of %d bytes exceeds the maximum of %d", 2*free, largest)
	}
	if _, largest := capacity("stranger", nil); largest != 0 {
		t.Error("a machine outside the cluster gets claims")
	}
	create := func(class map[string]string) error {
		if _, largest := capacity(m.Name, class); largest == 0 {
			t.Error("the scheduler hides the refusal of", class)
		}
		_, err := m.Controller.CreateVolume(ctx, &csi.CreateVolumeRequest{Name: "db", Parameters: class, VolumeCapabilities: []*csi.VolumeCapability{v.Capability}})
		return err
	}
	refused(t, create(map[string]string{"tags": "ssd"}), codes.ResourceExhausted, "ssd")
	refused(t, create(map[string]string{"numberOfReplicas": "2", "staleReplicaTimeout": "30", "fromBackup": "", "fsType": "xfs"}), codes.InvalidArgument,
		"replace numberOfReplicas with replicas and minReplicas; replace fsType with csi.storage.k8s.io/fstype; remove staleReplicaTimeout, fromBackup")
}

func TestAClassTakesSnapshotsThatEndWithTheVolume(t *testing.T) {
	t.Parallel()
	m := rig.Start(t, 1).Machines[0]
	made, err := m.Controller.CreateVolume(t.Context(), &csi.CreateVolumeRequest{Name: "db",
		Parameters: map[string]string{"snapshotSchedules": "often=1s/2"}, VolumeCapabilities: []*csi.VolumeCapability{rig.Block()}})
	rig.Must(t, err)
	rig.Must(t, m.Ask(nil, "snapshot", "schedule", "set", "db", "mine", "--every", "1s", "--keep", "2"))
	count := func(schedule string) int {
		return strings.Count(rig.Run(t, rig.Holdfast(t), "snapshot", "list", "--data-dir", m.DataDir()), schedule+"-")
	}
	rig.Eventually(t, "both schedules run", func() error { return rig.Unless(count("mine") > 1 && count("csi-class-often") > 1) })
	// A snapshot that is being taken can delay the deletion.
	rig.Eventually(t, "the deletion", func() error {
		_, err := m.Controller.DeleteVolume(t.Context(), &csi.DeleteVolumeRequest{VolumeId: made.Volume.VolumeId})
		return err
	})
	if mine, often := count("mine"), count("csi-class-often"); mine == 0 || often > 0 {
		t.Errorf("%d snapshots of the user's schedule and %d of the class's remain", mine, often)
	}
}

func TestAClassWithAtomicPagesMountsOnlyFileSystemsThatKeepPagesWhole(t *testing.T) {
	t.Parallel()
	c, ctx := rig.Start(t, 3), t.Context()
	one, other := c.Machines[0], c.Machines[1]
	class := map[string]string{"atomicPages": "true"}
	v := c.Create("db", 64*mib, rig.Files("ext4"), class)
	rig.Must(t, put(one.Mount(v)+"/file", "text"))
	one.Unmount(v)
	file := other.Mount(v) + "/file"
	holds(t, file, "text")
	if used := rig.Run(t, "du", "--block-size=1K", file); !strings.HasPrefix(used, "64\t") {
		t.Errorf("a small file does not take one cluster of 64 KiB: %s", used)
	}

	_, err := one.Controller.CreateVolume(ctx, &csi.CreateVolumeRequest{Name: "xfs", Parameters: class,
		VolumeCapabilities: []*csi.VolumeCapability{rig.Files("xfs")}})
	refused(t, err, codes.InvalidArgument, "atomicPages needs ext4")

	plain := c.Create("plain", 64*mib, rig.Files("ext4"), nil)
	rig.Must(t, put(one.Mount(plain)+"/file", "precious"))
	one.Hide(plain)
	attached, err := one.Attach(ctx, plain)
	rig.Must(t, err)
	converted := *plain
	converted.Context = v.Context
	refused(t, one.Stage(ctx, &converted, attached), codes.FailedPrecondition, "cannot have atomic pages")
	holds(t, one.Mount(plain)+"/file", "precious")
}
