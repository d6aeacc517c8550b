// Package driver tests the driver by its gRPC calls.
package driver

import (
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"holdfast/tests/kubernetes/rig"
)

const mib = 1 << 20

func TestMain(m *testing.M) { rig.Main(m) }

func refused(t *testing.T, err error, code codes.Code, says string) {
	t.Helper()
	if status.Code(err) != code || !strings.Contains(err.Error(), says) {
		t.Fatalf("wanted %v with %q, got %v", code, says, err)
	}
}

func TestSanity(t *testing.T) {
	for _, access := range []string{"mount", "block"} {
		t.Run(access, func(t *testing.T) {
			t.Parallel()
			m := rig.Start(t, 3).Machines[0]
			rig.Must(t, os.WriteFile(m.Dir+"/mutable", []byte(`local: "true"`), 0o644))
			said, err := rig.Output(exec.Command("csi-sanity", "--ginkgo.no-color", "--ginkgo.seed=1", "--ginkgo.junit-report", m.Dir+"/report",
				"--csi.endpoint", "unix://"+m.Socket(), "--csi.mountdir", m.Dir+"/mount", "--csi.stagingdir", m.Dir+"/staging",
				"--csi.testvolumeaccesstype", access, "--csi.testvolumemutableparameters", m.Dir+"/mutable",
				"--csi.testvolumesize=335544320", "--csi.testvolumeexpandsize=402653184"))
			rig.Must(t, err)
			t.Log(said[strings.LastIndex(said, "Ran "):])
			report, err := os.ReadFile(m.Dir + "/report")
			rig.Must(t, err)
			unclaimed := regexp.MustCompile(`NodeGetStorageHealth|attachlimit|ControllerGetNodeInfo|controller_get_node_info`)
			for _, skipped := range regexp.MustCompile(`<skipped message="skipped - ([^"]*)`).FindAllSubmatch(report, -1) {
				if !unclaimed.Match(skipped[1]) {
					t.Errorf("skipped: %s", skipped[1])
				}
			}
		})
	}
}
