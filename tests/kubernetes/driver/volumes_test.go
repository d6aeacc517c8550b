package driver

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"

	"holdfast/tests/kubernetes/rig"
)

// put writes a file, or the start of a device, durably.
func put(path, text string) error {
	file, err := os.OpenFile(path, os.O_CREATE|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	_, err = file.WriteString(text)
	return errors.Join(err, file.Sync(), file.Close())
}

// holds checks that a file or device starts with text, bypassing the page cache.
func holds(t *testing.T, path, text string) {
	t.Helper()
	if found := strings.TrimRight(rig.Run(t, "dd", "if="+path, "iflag=direct", "bs=4k", "count=1"), "\x00"); found != text {
		t.Fatalf("%s holds %q, not %q", path, found, text)
	}
}

func size(t *testing.T, m *rig.Machine, v *rig.Volume) int64 {
	stats, err := m.Node.NodeGetVolumeStats(t.Context(), &csi.NodeGetVolumeStatsRequest{VolumeId: v.ID, VolumePath: m.Target(v, "pod")})
	rig.Must(t, err)
	return stats.Usage[0].Total
}

func grow(t *testing.T, m *rig.Machine, v *rig.Volume) error {
	before, to := size(t, m, v), &csi.CapacityRange{RequiredBytes: 1024 * mib}
	for range 2 {
		_, err := m.Controller.ControllerExpandVolume(t.Context(), &csi.ControllerExpandVolumeRequest{VolumeId: v.ID, CapacityRange: to})
		rig.Must(t, err)
		if _, err = m.Node.NodeExpandVolume(t.Context(), &csi.NodeExpandVolumeRequest{VolumeId: v.ID, VolumePath: m.Target(v, "pod"), CapacityRange: to}); err != nil {
			return err
		}
	}
	if after := size(t, m, v); before > 400*mib || after < 900*mib {
		t.Fatalf("it has grown from %d to %d bytes", before, after)
	}
	return nil
}

func TestFileSystemsGrowAndMove(t *testing.T) {
	t.Parallel()
	c := rig.Start(t, 3)
	one, other := c.Machines[0], c.Machines[1]
	for _, fs := range []string{"ext4", "xfs", "btrfs"} {
		v := c.Create(fs, 64*mib, rig.Files(fs, "nosuid"), map[string]string{"mkfsOptions": "-L ours"})
		rig.Must(t, put(one.Mount(v)+"/file", fs))
		if err := grow(t, one, v); fs == "ext4" && !rig.MayGrowExt4() {
			refused(t, err, codes.FailedPrecondition, "Permission denied")
		} else {
			rig.Must(t, err)
		}
		one.Unmount(v)
		holds(t, other.Mount(v)+"/file", fs)
		rig.Must(t, other.Publish(t.Context(), v, "reader", true))
		if how := rig.Run(t, "findmnt", "-rno", "FSTYPE,LABEL,VFS-OPTIONS", other.Target(v, "reader")); !strings.HasPrefix(how, fs+" ours ro,nosuid") {
			t.Fatal(how)
		}
	}
}

func TestAccessModes(t *testing.T) {
	t.Parallel()
	c, ctx := rig.Start(t, 3), t.Context()
	one, other := c.Machines[0], c.Machines[1]
	v := c.Create("db", 64*mib, rig.Files("ext4"), nil).As(csi.VolumeCapability_AccessMode_SINGLE_NODE_SINGLE_WRITER)
	rig.Must(t, put(one.Mount(v)+"/file", "text"))
	refused(t, one.Publish(ctx, v, "second", false), codes.FailedPrecondition, "restricted to one pod")
	refused(t, one.Unstage(ctx, v), codes.FailedPrecondition, "still published")
	read := v.As(csi.VolumeCapability_AccessMode_MULTI_NODE_READER_ONLY)
	for _, wanted := range []*rig.Volume{v, read} {
		_, err := other.Attach(ctx, wanted)
		refused(t, err, codes.FailedPrecondition, "node1, which is still online")
	}
	one.Unmount(v)
	for _, m := range c.Machines {
		if err := put(m.Mount(read)+"/file", "other"); !errors.Is(err, syscall.EROFS) {
			t.Fatal(err)
		}
	}
	for _, m := range c.Machines {
		holds(t, m.Target(v, "pod")+"/file", "text")
		m.Unmount(read)
	}
	_, err := one.Controller.DeleteVolume(ctx, &csi.DeleteVolumeRequest{VolumeId: v.ID})
	rig.Must(t, err)
}

// As in the live migration of a virtual machine, the next node attaches the device before the
// previous one releases it.
func TestADeviceMigratesWhileItIsWritten(t *testing.T) {
	t.Parallel()
	c := rig.Start(t, 3)
	v := c.Create("vm", 64*mib, rig.Block(), nil).As(csi.VolumeCapability_AccessMode_MULTI_NODE_MULTI_WRITER)
	from := c.Machines[0]
	from.Mount(v)
	for round := 1; round <= 4; round++ {
		to := c.Machines[round%3]
		device := to.Mount(v)
		rig.Must(t, put(from.Target(v, "pod"), from.Name))
		holds(t, device, from.Name)
		stop := rig.Repeat(func() error { return put(device, to.Name) })
		from.Unmount(v)
		rig.Must(t, stop())
		holds(t, device, to.Name)
		from = to
	}
	rig.Must(t, grow(t, from, v))
}

func TestAReplicaIsWhereThePodIs(t *testing.T) {
	t.Parallel()
	c := rig.Start(t, 3)
	isOn := func(m *rig.Machine, name string) error {
		var volume struct{ Replicas []struct{ Node string } }
		if err := m.Ask(&volume, "volume", "show", name); !slices.Equal(volume.Replicas, []struct{ Node string }{{m.Name}}) {
			return fmt.Errorf("%v %w", volume, err)
		}
		return nil
	}
	first := c.Machines[2]
	info, err := first.Node.NodeGetInfo(t.Context(), &csi.NodeGetInfoRequest{})
	rig.Must(t, err)
	for _, local := range []string{"false", "true"} {
		v := &rig.Volume{Name: local, ID: local, Capability: rig.Block()}
		_, err := first.Controller.CreateVolume(t.Context(), &csi.CreateVolumeRequest{
			Name: v.Name, VolumeCapabilities: []*csi.VolumeCapability{v.Capability}, Parameters: map[string]string{"replicas": "1", "local": local},
			AccessibilityRequirements: &csi.TopologyRequirement{Preferred: []*csi.Topology{info.AccessibleTopology}},
		})
		rig.Must(t, errors.Join(err, isOn(first, v.Name)))
		device := c.Machines[0].Mount(v)
		rig.Must(t, put(device, "text"))
		defer holds(t, device, "text")
	}
	rig.Eventually(t, "the replica follows", func() error { return isOn(c.Machines[0], "true") })
	rig.Must(t, isOn(first, "false"))
}

func TestNothingIsFormattedThatHoldsDataOrLacksItsKey(t *testing.T) {
	t.Parallel()
	c := rig.Start(t, 1)
	m, v := c.Machines[0], c.Create("raw", 64*mib, rig.Block(), nil)
	rig.Must(t, put(m.Mount(v), "precious"))
	m.Hide(v)
	attached, err := m.Attach(t.Context(), v)
	rig.Must(t, err)
	other := *v
	other.Capability = rig.Files("ext4")
	refused(t, m.Stage(t.Context(), &other, attached), codes.FailedPrecondition, "not a file system")
	other.Context = map[string]string{"encryption": "luks"}
	refused(t, m.Stage(t.Context(), &other, attached), codes.InvalidArgument, "passphrase")
	other.Secrets = map[string]string{"passphrase": "secret"}
	refused(t, m.Stage(t.Context(), &other, attached), codes.FailedPrecondition, "not encrypted")
	holds(t, m.Mount(v), "precious")
}
