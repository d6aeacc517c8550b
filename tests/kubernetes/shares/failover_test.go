//go:build kernel

// Package shares tests the driver's NFS mounts with the kernel's client, in a virtual machine. See ../README.md.
package shares

import (
	"bufio"
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"holdfast/tests/kubernetes/rig"
)

func TestMain(m *testing.M) {
	if os.Getenv("SHARE_SERVER") != "" {
		os.Exit(m.Run())
	}
	rig.Main(m)
}

func TestFailover(t *testing.T) {
	c := rig.Start(t, 3)
	c.Allow(20 * time.Minute)
	share := c.Share("files", "--allow", c.Network(), "--any-port")
	faults := map[string]func(server *rig.Machine){
		"move": func(server *rig.Machine) {
			server.Processes["share"].End(syscall.SIGTERM)
			share.Server(server)
			share.Start(server)
		},
		"kill": func(server *rig.Machine) {
			server.Processes["share"].End(syscall.SIGKILL)
			share.Start(server)
			time.Sleep(5 * time.Second)
			share.Server()
		},
		"power-cut": func(server *rig.Machine) {
			server.PowerCut()
			share.Server()
			server.PowerOn()
			c.Formed()
		},
		"partition": func(server *rig.Machine) {
			server.Plug(false)
			share.Server(server)
			server.Plug(true)
			c.Formed()
		},
	}

	dir := t.TempDir()
	rig.Run(t, "strip", "-o", dir+"/holdfast", rig.Holdfast(t))
	rig.Run(t, "cp", os.Args[0], "guest.sh", dir)
	script := fmt.Sprintf("SHARE_SERVER=%s:2049 SHARE_VOLUME=%s SHARE_FAULTS=%s bash /share/guest.sh %s", share.IP, share.Name,
		cmp.Or(os.Getenv("SHARE_FAULTS"), "move,kill,power-cut,partition"), strings.TrimSuffix(c.Address(0), ".0"))
	guest := exec.Command("../../vm/guest/run", "--share", dir, "--tap", c.Tap(), "--timeout", "1100", "--", script)
	guest.Stderr = os.Stderr
	output, err := guest.StdoutPipe()
	rig.Must(t, err)
	rig.Must(t, guest.Start())
	defer func() { _ = guest.Process.Signal(syscall.SIGTERM) }()
	for lines := bufio.NewScanner(output); lines.Scan(); {
		t.Log(lines.Text())
		if words := strings.Fields(lines.Text()); len(words) == 3 && words[0] == "FAULT" {
			// A second fault must not meet a volume that still lacks a replica.
			rig.Eventually(t, "the volume is healthy", func() error {
				_, err := rig.Output(exec.Command(rig.Holdfast(t), "kubernetes", "check", "healthy", "--data-dir", c.Machines[0].DataDir()))
				return err
			})
			faults[words[1]](share.Server())
			rig.Must(t, os.WriteFile(dir+"/done-"+words[2], nil, 0o644))
		}
	}
	rig.Must(t, guest.Wait())
}
