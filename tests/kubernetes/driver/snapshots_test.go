package driver

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"

	"holdfast/tests/kubernetes/rig"
)

func snapshot(t *testing.T, m *rig.Machine, v *rig.Volume, name string) *csi.Snapshot {
	t.Helper()
	made, err := m.Controller.CreateSnapshot(t.Context(), &csi.CreateSnapshotRequest{Name: name, SourceVolumeId: v.ID,
		Parameters: map[string]string{"csi.storage.k8s.io/volumesnapshot/name": name}})
	rig.Must(t, err)
	rig.Must(t, rig.Unless(made.Snapshot.ReadyToUse && made.Snapshot.SourceVolumeId == v.ID, made))
	return made.Snapshot
}

func fromSnapshot(id string) *csi.VolumeContentSource {
	return &csi.VolumeContentSource{Type: &csi.VolumeContentSource_Snapshot{Snapshot: &csi.VolumeContentSource_SnapshotSource{SnapshotId: id}}}
}

func fromVolume(id string) *csi.VolumeContentSource {
	return &csi.VolumeContentSource{Type: &csi.VolumeContentSource_Volume{Volume: &csi.VolumeContentSource_VolumeSource{VolumeId: id}}}
}

// clone creates a volume that is used like v. A size of 0 selects that of the source.
func clone(t *testing.T, m *rig.Machine, v *rig.Volume, name string, source *csi.VolumeContentSource, bytes int64) *rig.Volume {
	t.Helper()
	made, err := m.Controller.CreateVolume(t.Context(), &csi.CreateVolumeRequest{Name: name, VolumeContentSource: source,
		CapacityRange: &csi.CapacityRange{RequiredBytes: bytes}, VolumeCapabilities: []*csi.VolumeCapability{v.Capability}})
	rig.Must(t, err)
	return &rig.Volume{Name: name, ID: made.Volume.VolumeId, Capability: v.Capability}
}

func remove(t *testing.T, m *rig.Machine, v *rig.Volume) {
	t.Helper()
	_, err := m.Controller.DeleteVolume(t.Context(), &csi.DeleteVolumeRequest{VolumeId: v.ID})
	rig.Must(t, err)
}

func TestCopiesMountBesideTheirOriginAndOutliveIt(t *testing.T) {
	t.Parallel()
	c := rig.Start(t, 3)
	m := c.Machines[0]
	for _, fs := range []string{"ext4", "xfs", "btrfs"} {
		v := c.Create(fs, 64*mib, rig.Files(fs), nil)
		file := m.Mount(v) + "/file"
		rig.Must(t, put(file, "first"))
		id := snapshot(t, m, v, fs).SnapshotId
		rig.Must(t, put(file, "second"))
		cloned := clone(t, m, v, fs+"-clone", fromVolume(v.ID), 0)
		rig.Must(t, put(file, "latest"))
		holds(t, m.Mount(cloned)+"/file", "second")
		rig.Must(t, put(m.Target(cloned, "pod")+"/file", "cloned"))
		holds(t, file, "latest")

		m.Unmount(v)
		remove(t, m, v)
		restored := clone(t, m, v, fs+"-restored", fromSnapshot(id), 1024*mib)
		_, err := m.Controller.DeleteSnapshot(t.Context(), &csi.DeleteSnapshotRequest{SnapshotId: id})
		rig.Must(t, err)
		holds(t, c.Machines[1].Mount(restored)+"/file", "first")
		holds(t, m.Target(cloned, "pod")+"/file", "cloned")
		if bytes := size(t, c.Machines[1], restored); bytes < 900*mib && (fs != "ext4" || rig.MayGrowExt4()) {
			t.Errorf("the restored %s has only %d bytes", fs, bytes)
		}
	}
}

func TestAReadOnlyCopyHasEveryFlushedFile(t *testing.T) {
	t.Parallel()
	const files = 20
	c, ctx := rig.Start(t, 3), t.Context()
	one, other := c.Machines[0], c.Machines[1]
	for _, fs := range []string{"ext4", "xfs", "btrfs"} {
		v := c.Create(fs, 64*mib, rig.Files(fs), nil)
		dir := one.Mount(v)
		for i := range files {
			rig.Must(t, put(fmt.Sprint(dir, "/", i), "text"))
		}
		source := fromVolume(v.ID)
		if fs == "ext4" {
			source = fromSnapshot(snapshot(t, one, v, fs).SnapshotId)
		}
		read := clone(t, one, v.As(csi.VolumeCapability_AccessMode_MULTI_NODE_READER_ONLY), fs+"-copy", source, 0)
		// This node keeps the others waiting, and then leaves without having mounted the copy.
		first, err := other.Attach(ctx, read)
		again, _ := other.Attach(ctx, read)
		rig.Must(t, rig.Unless(err == nil && maps.Equal(first, again), first, again, err))
		if _, err = one.Attach(ctx, read); !strings.Contains(fmt.Sprint(err), "node2, which has not replayed") {
			t.Errorf("%s: a second node does not wait: %v", fs, err)
		}
		rig.Must(t, other.Detach(ctx, read, other))
		for _, m := range []*rig.Machine{one, other} {
			dir, found := m.Mount(read), 0
			for i := range files {
				if text, _ := os.ReadFile(fmt.Sprint(dir, "/", i)); string(text) == "text" {
					found++
				}
			}
			if err := put(m.Staging(read)+"/new", ""); found != files || !errors.Is(err, syscall.EROFS) {
				t.Errorf("%s on %s has %d of %d files, and a write returns %v", fs, m.Name, found, files, err)
			}
		}
		one.Unmount(read)
		other.Unmount(read)
	}
}

func TestSnapshotAndCloneCallsAreIdempotent(t *testing.T) {
	t.Parallel()
	c, ctx := rig.Start(t, 3), t.Context()
	m, v := c.Machines[0], c.Create("db", 64*mib, rig.Block(), map[string]string{"minReplicas": "2"})
	id := snapshot(t, m, v, "17").SnapshotId
	create := func(name string, source *csi.VolumeContentSource, limit int64, parameters map[string]string) error {
		_, err := m.Controller.CreateVolume(ctx, &csi.CreateVolumeRequest{Name: name, VolumeContentSource: source, Parameters: parameters,
			CapacityRange: &csi.CapacityRange{LimitBytes: limit}, VolumeCapabilities: []*csi.VolumeCapability{v.Capability}})
		return err
	}
	restored, cloned := clone(t, m, v, "restored", fromSnapshot(id), 0), clone(t, m, v, "cloned", fromVolume(v.ID), 0)
	refused(t, create("restored", fromVolume(v.ID), 0, nil), codes.AlreadyExists, "content source")
	refused(t, create("cloned", fromSnapshot(id), 0, nil), codes.AlreadyExists, "content source")
	refused(t, create("cloned", nil, 64*mib, nil), codes.AlreadyExists, "content source")
	refused(t, create("db", fromSnapshot(id), 0, nil), codes.AlreadyExists, "content source")
	refused(t, create("small", fromSnapshot(id), 32*mib, nil), codes.OutOfRange, "exceeds the limit")
	refused(t, create("sectors", fromSnapshot(id), 0, map[string]string{"blockSize": "4096"}), codes.InvalidArgument, "block size")
	rig.Must(t, create("single", fromSnapshot(id), 0, map[string]string{"replicas": "1"}))
	_, err := m.Controller.CreateSnapshot(ctx, &csi.CreateSnapshotRequest{Name: "other", SourceVolumeId: v.ID, Parameters: map[string]string{"keep": "1"}})
	refused(t, err, codes.InvalidArgument, "keep")
	_, err = m.Controller.ListSnapshots(ctx, &csi.ListSnapshotsRequest{StartingToken: "after/?"})
	refused(t, err, codes.Aborted, "token")

	// A later volume of the same name is a different source.
	remove(t, m, v)
	later := c.Create("db", 64*mib, rig.Block(), nil)
	refused(t, create("late", fromVolume(v.ID), 0, nil), codes.NotFound, "no volume")
	for volume, wanted := range map[string]int{v.ID: 1, later.ID: 0} {
		listed, err := m.Controller.ListSnapshots(ctx, &csi.ListSnapshotsRequest{SourceVolumeId: volume})
		rig.Must(t, rig.Unless(err == nil && len(listed.Entries) == wanted, listed, err))
	}
	rig.Must(t, rig.Unless(snapshot(t, m, v, "17").SnapshotId == id, "a retry created another snapshot"))
	_, err = m.Controller.DeleteSnapshot(ctx, &csi.DeleteSnapshotRequest{SnapshotId: id})
	rig.Must(t, err)
	if clone(t, m, v, "restored", fromSnapshot(id), 0).ID != restored.ID || clone(t, m, v, "cloned", fromVolume(v.ID), 0).ID != cloned.ID {
		t.Error("a retry created another volume")
	}
}

// The chart's class asks for more replicas than one node can hold.
func TestACloneIsWritableOnASingleNode(t *testing.T) {
	t.Parallel()
	c, class := rig.Start(t, 1), map[string]string{"replicas": "3", "minReplicas": "2"}
	m, v := c.Machines[0], c.Create("db", 64*mib, rig.Block(), class)
	made, err := m.Controller.CreateVolume(t.Context(), &csi.CreateVolumeRequest{Name: "copy", VolumeContentSource: fromVolume(v.ID),
		Parameters: class, VolumeCapabilities: []*csi.VolumeCapability{v.Capability}})
	rig.Must(t, rig.Unless(made.GetVolume().GetVolumeContext()["pendingMinReplicas"] == "2", made, err))
	device := m.Mount(&rig.Volume{Name: "copy", ID: made.Volume.VolumeId, Capability: v.Capability})
	rig.Must(t, put(device, "text"))
	holds(t, device, "text")
}

func TestACloneHasTheStripesOfItsClassOrElseOfItsSource(t *testing.T) {
	t.Parallel()
	c := rig.Start(t, 1)
	m, v := c.Machines[0], c.Create("db", 64*mib, rig.Block(), map[string]string{"stripes": "2"})
	rig.Must(t, put(m.Mount(v), "text"))
	for stripes, class := range map[int]map[string]string{2: nil, 3: {"stripes": "3"}} {
		name := "copy" + class["stripes"]
		request := &csi.CreateVolumeRequest{Name: name, VolumeContentSource: fromVolume(v.ID), Parameters: class,
			VolumeCapabilities: []*csi.VolumeCapability{v.Capability}}
		made, err := m.Controller.CreateVolume(t.Context(), request)
		rig.Must(t, rig.Unless(made.GetVolume().GetContentSource().GetVolume().GetVolumeId() == v.ID, made, err))
		again, err := m.Controller.CreateVolume(t.Context(), request)
		rig.Must(t, rig.Unless(again.GetVolume().GetVolumeId() == made.Volume.VolumeId, again, err))
		holds(t, m.Mount(&rig.Volume{Name: name, ID: made.Volume.VolumeId, Capability: v.Capability}), "text")
		var shown struct{ Stripes int }
		rig.Must(t, m.Ask(&shown, "volume", "show", name))
		rig.Must(t, rig.Unless(shown.Stripes == stripes, shown, nil))
	}
}

func TestAnAttachedSnapshotIsNotAVolumeAndCannotBeDeleted(t *testing.T) {
	t.Parallel()
	c := rig.Start(t, 1)
	m, v := c.Machines[0], c.Create("db", 64*mib, rig.Block(), nil)
	id := snapshot(t, m, v, "monday").SnapshotId
	rig.Must(t, m.Ask(nil, "snapshot", "attach", "db@monday"))
	_, err := m.Controller.DeleteSnapshot(t.Context(), &csi.DeleteSnapshotRequest{SnapshotId: id})
	refused(t, err, codes.FailedPrecondition, "detach")
	listed, err := m.Controller.ListVolumes(t.Context(), &csi.ListVolumesRequest{})
	rig.Must(t, rig.Unless(err == nil && len(listed.Entries) == 1, listed, err))
}

func TestASnapshotBlocksUninstalling(t *testing.T) {
	t.Parallel()
	c := rig.Start(t, 1)
	m, v := c.Machines[0], c.Create("db", 64*mib, rig.Block(), nil)
	id := snapshot(t, m, v, "monday").SnapshotId
	remove(t, m, v)
	isEmpty := func() error {
		_, err := rig.Output(exec.Command(rig.Holdfast(t), "kubernetes", "check", "empty", "--api", m.DataDir()+"/api.sock"))
		return err
	}
	err := isEmpty()
	rig.Must(t, rig.Unless(err != nil && strings.Contains(err.Error(), "db@monday"), err))
	_, err = m.Controller.DeleteSnapshot(t.Context(), &csi.DeleteSnapshotRequest{SnapshotId: id})
	rig.Must(t, err)
	rig.Eventually(t, "the cluster is empty", isEmpty)
}

func TestGroupSnapshotsPreserveTheOrderOfWrites(t *testing.T) {
	t.Parallel()
	c, ctx := rig.Start(t, 3), t.Context()
	m := c.Machines[2]
	volumes := []*rig.Volume{c.Create("first", 16*mib, rig.Block(), nil), c.Create("second", 16*mib, rig.Block(), nil)}
	devices := []string{c.Machines[0].Mount(volumes[0]), c.Machines[1].Mount(volumes[1])}
	sources := []string{volumes[1].ID, volumes[0].ID}
	create := func(sources ...string) (*csi.VolumeGroupSnapshot, error) {
		made, err := m.Groups.CreateVolumeGroupSnapshot(ctx, &csi.CreateVolumeGroupSnapshotRequest{Name: "group", SourceVolumeIds: sources})
		return made.GetGroupSnapshot(), err
	}
	_, err := create(sources[0], "absent")
	refused(t, err, codes.NotFound, "absent")

	// Each number is written to the first volume and then to the second. The writes run back to
	// back, so that a non-atomic group snapshot is unlikely to pass by chance.
	var acknowledged atomic.Int64
	stop := rig.Repeat(func() error {
		for range 50 {
			for _, device := range devices {
				if err := put(device, fmt.Sprint(acknowledged.Load()+1)); err != nil {
					return err
				}
			}
			acknowledged.Add(1)
		}
		return nil
	})
	rig.Eventually(t, "writes", func() error { return rig.Unless(acknowledged.Load() > 0) })
	before := acknowledged.Load()
	group, err := create(sources...)
	after := acknowledged.Load()
	rig.Must(t, stop())
	rig.Must(t, rig.Unless(err == nil && group.ReadyToUse && len(group.Snapshots) == 2, group, err))
	var ids []string
	var numbers []int64
	for i, member := range group.Snapshots {
		rig.Must(t, rig.Unless(member.GroupSnapshotId == group.GroupSnapshotId && member.SourceVolumeId == volumes[i].ID, member))
		device := m.Mount(clone(t, m, volumes[i], fmt.Sprint("copy", i), fromSnapshot(member.SnapshotId), 0))
		number, err := strconv.ParseInt(strings.TrimRight(rig.Run(t, "head", "-c", "20", device), "\x00"), 10, 64)
		rig.Must(t, err)
		ids, numbers = append(ids, member.SnapshotId), append(numbers, number)
	}
	if lead := numbers[0] - numbers[1]; lead < 0 || lead > 1 || numbers[1] < before || numbers[0] > after+1 {
		t.Errorf("the snapshots have the numbers %v, and were taken between %d and %d", numbers, before, after)
	}

	again, err := create(sources[1], sources[0])
	rig.Must(t, rig.Unless(again.GetGroupSnapshotId() == group.GroupSnapshotId, again, err))
	_, err = create(sources[0])
	refused(t, err, codes.AlreadyExists, "different volumes")
	_, err = m.Controller.DeleteSnapshot(ctx, &csi.DeleteSnapshotRequest{SnapshotId: ids[0]})
	refused(t, err, codes.InvalidArgument, "delete the group")
	get := func(ids []string) error {
		_, err := m.Groups.GetVolumeGroupSnapshot(ctx, &csi.GetVolumeGroupSnapshotRequest{GroupSnapshotId: group.GroupSnapshotId, SnapshotIds: ids})
		return err
	}
	discard := func(ids []string) error {
		_, err := m.Groups.DeleteVolumeGroupSnapshot(ctx, &csi.DeleteVolumeGroupSnapshotRequest{GroupSnapshotId: group.GroupSnapshotId, SnapshotIds: ids})
		return err
	}
	foreign := snapshot(t, m, volumes[0], "single").SnapshotId
	for _, wrong := range [][]string{ids[:1], append(slices.Clone(ids), foreign)} {
		refused(t, get(wrong), codes.InvalidArgument, "do not match")
		refused(t, discard(wrong), codes.InvalidArgument, "do not match")
	}
	rig.Must(t, get(ids))
	for range 2 {
		rig.Must(t, discard(ids))
	}
	refused(t, get(ids), codes.NotFound, "no group")
	_, err = m.Controller.GetSnapshot(ctx, &csi.GetSnapshotRequest{SnapshotId: ids[1]})
	refused(t, err, codes.NotFound, "no snapshot")
}
