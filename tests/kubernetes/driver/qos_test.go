package driver

import (
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"

	"holdfast/tests/kubernetes/rig"
)

type qos struct {
	Iops   int `json:"max_iops"`
	Bytes  int `json:"max_bytes_per_s"`
	Burst  int `json:"burst_seconds"`
	Weight int `json:"weight"`
}

func TestLimitsComeFromTheClassAndChangeOnline(t *testing.T) {
	t.Parallel()
	c := rig.Start(t, 1)
	m := c.Machines[0]
	v := c.Create("db", 64*mib, rig.Block(), map[string]string{"maxIops": "500", "maxBandwidth": "20Mi", "burstSeconds": "10"})
	has := func(wanted qos) {
		t.Helper()
		var volume struct{ Qos qos }
		rig.Must(t, m.Ask(&volume, "volume", "show", v.Name))
		if volume.Qos != wanted {
			t.Fatalf("it has %+v, not %+v", volume.Qos, wanted)
		}
	}
	modify := func(parameters map[string]string) error {
		_, err := m.Controller.ControllerModifyVolume(t.Context(), &csi.ControllerModifyVolumeRequest{VolumeId: v.ID, MutableParameters: parameters})
		return err
	}
	has(qos{Iops: 500, Bytes: 20 << 20, Burst: 10})
	device := m.Mount(v)
	rig.Must(t, modify(map[string]string{"maxIops": "none", "weight": "300"}))
	refused(t, modify(map[string]string{"maxIops": "3"}), codes.InvalidArgument, "at least 10")
	refused(t, modify(map[string]string{"maxBandwidth": "fast"}), codes.InvalidArgument, "maxBandwidth")
	has(qos{Bytes: 20 << 20, Burst: 10, Weight: 300})
	rig.Must(t, put(device, "text"))
	holds(t, device, "text")
}
