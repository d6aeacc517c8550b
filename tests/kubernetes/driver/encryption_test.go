package driver

import (
	"os"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"

	"holdfast/tests/kubernetes/rig"
)

func TestAnEncryptedClassNeverYieldsAPlainVolume(t *testing.T) {
	t.Parallel()
	keys, key := t.TempDir()+"/keys", []byte(rig.Run(t, "openssl", "rand", "-base64", "32"))
	c, ctx := rig.StartWith(t, 1, []string{"--wrapping-key", "file:" + keys}), t.Context()
	m, class := c.Machines[0], map[string]string{"encryption": "holdfast"}
	create := func(name string, source *csi.VolumeContentSource, parameters map[string]string) (*rig.Volume, error) {
		made, err := m.Controller.CreateVolume(ctx, &csi.CreateVolumeRequest{Name: name, VolumeContentSource: source, Parameters: parameters,
			CapacityRange: &csi.CapacityRange{RequiredBytes: 16 * mib}, VolumeCapabilities: []*csi.VolumeCapability{rig.Block()}})
		return &rig.Volume{Name: name, ID: made.GetVolume().GetVolumeId(), Context: made.GetVolume().GetVolumeContext(), Capability: rig.Block()}, err
	}
	encrypted := func(name string, source *csi.VolumeContentSource, parameters map[string]string) (v *rig.Volume) {
		rig.Eventually(t, "create "+name, func() (err error) {
			v, err = create(name, source, parameters)
			return err
		})
		var shown struct {
			Key string `json:"wrapped_by"`
		}
		rig.Must(t, m.Ask(&shown, "volume", "show", name))
		// A driver of release 0.7 would refuse to stage a volume with that context.
		rig.Must(t, rig.Unless(shown.Key != "" && v.Context["encryption"] == "", name, shown, v.Context))
		return v
	}

	plain := c.Create("plain", 16*mib, rig.Block(), nil)
	_, err := create("db", nil, class)
	refused(t, err, codes.FailedPrecondition, "wrapping key")
	rig.Must(t, os.WriteFile(keys, key, 0o600))
	_, err = create("plain", nil, class)
	refused(t, err, codes.AlreadyExists, "encryption")
	for _, stripes := range []string{"1", "2"} {
		_, err = create("copy", fromVolume(plain.ID), map[string]string{"encryption": "holdfast", "stripes": stripes})
		refused(t, err, codes.InvalidArgument, "cannot be encrypted")
	}
	_, err = m.Attach(ctx, &rig.Volume{ID: plain.ID, Context: class, Capability: rig.Block()})
	refused(t, err, codes.FailedPrecondition, "not encrypted")

	db := encrypted("db", nil, class)
	rig.Must(t, put(m.Mount(db), "db"))
	id := snapshot(t, m, db, "first").SnapshotId
	holds(t, m.Mount(encrypted("clone", fromSnapshot(id), nil)), "db")
	found, err := ranges(m.Metadata.GetMetadataAllocated(ctx, &csi.GetMetadataAllocatedRequest{SnapshotId: id, MaxResults: 1}))
	rig.Must(t, rig.Unless(err == nil && len(found) > len("16:"), found, err))

	m.Unmount(db)
	rig.Must(t, os.Remove(keys))
	_, err = m.Attach(ctx, db)
	refused(t, err, codes.FailedPrecondition, "cannot unwrap")
	rig.Must(t, os.WriteFile(keys, key, 0o600))
	holds(t, m.Mount(db), "db")

	// A restore is encrypted if its class or its source is.
	rig.Must(t, put(m.Mount(plain), "plain"))
	declareTarget(t, m, newVault(t), "1GiB")
	for v, parameters := range map[*rig.Volume]map[string]string{plain: class, db: {"encryption": "none"}} {
		backup, err := backUp(t, m, v, "of-"+v.Name)
		rig.Must(t, err)
		holds(t, m.Mount(encrypted(v.Name+"-restored", fromSnapshot(backup.SnapshotId), parameters)), v.Name)
	}
}
