package driver

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"holdfast/tests/kubernetes/rig"
)

func TestAShareKeepsItsAddressAndItsFilesWhenItsServerIsLost(t *testing.T) {
	t.Parallel()
	c := rig.Start(t, 3)
	share, written := c.Share("files", "--allow", c.Address(1), "--lease-seconds", "4"), 0
	source := t.TempDir() + "/source"
	rig.Must(t, os.WriteFile(source, []byte("contents"), 0o644))
	check := func() {
		t.Helper()
		// An attempt that fails can leave its file behind, so each has a new name.
		attempt := 0
		rig.Eventually(t, "write", func() error {
			attempt++
			_, err := rig.Output(exec.Command("timeout", "5", "nfs-cp", source, share.URL(fmt.Sprint(written, "-", attempt))))
			return err
		})
		written++
		var listed string
		rig.Eventually(t, "list", func() (err error) {
			listed, err = rig.Output(exec.Command("timeout", "5", "nfs-ls", share.URL("")))
			return err
		})
		for round := range written {
			rig.Must(t, rig.Unless(strings.Contains(listed, fmt.Sprint(" 8 ", round, "-")), "file ", round, " is missing in ", listed))
		}
	}
	check()

	first := share.Server()
	// This client's address is not on the share's allow list.
	refused := first.Command("timeout", "30", "nfs-ls", share.URL("")).Run()
	logged, err := os.ReadFile(first.Processes["share"].Log)
	rig.Must(t, rig.Unless(refused != nil && strings.Contains(string(logged), "refused an NFS client"), refused, err))

	first.PowerCut()
	second := share.Server()
	check()
	first.PowerOn()
	c.Formed()

	// A server that is cut off must give the address up before another one takes it.
	second.Plug(false)
	rig.Eventually(t, "another machine serves", func() error {
		holders := share.Holders()
		rig.Must(t, rig.Unless(len(holders) <= 1, "two machines have the address"))
		return rig.Unless(len(holders) == 1 && holders[0] != second, "none does")
	})
	check()
	second.Plug(true)
	c.Formed()

	third := share.Server(second)
	third.Processes["share"].End(syscall.SIGTERM)
	share.Server(third)
	check()
}

func TestANodeWithoutAnNFSClientNamesTheModule(t *testing.T) {
	t.Parallel()
	_ = exec.Command("modprobe", "nfsv4").Run()
	if known, _ := os.ReadFile("/proc/filesystems"); strings.Contains(string(known), "nfs4") {
		t.Skip("this kernel has an NFS client")
	}
	c := rig.Start(t, 1)
	v := c.Create("files", 64*mib, rig.Files("ext4"), nil).As(csi.VolumeCapability_AccessMode_MULTI_NODE_MULTI_WRITER)
	err := c.Machines[0].Stage(t.Context(), v, map[string]string{"nfsServer": c.Address(1) + ":2049"})
	rig.Must(t, rig.Unless(status.Code(err) == codes.FailedPrecondition && strings.Contains(err.Error(), "nfsv4"), err))
}
