package rig

import (
	"fmt"
	"os"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

// Driver is the name of the CSI driver.
const Driver = "csi.holdfast.internal"

// A Cluster is a set of machines on one network.
type Cluster struct {
	Machines []*Machine
	// Boot starts a machine's processes when it is powered on.
	Boot func(*Machine)
	Dir  string

	t      testing.TB
	number int32
	bridge string
	hung   *time.Timer
}

var clusters atomic.Int32

// Address returns an IP address in the cluster's network. The test process is host 1.
func (c *Cluster) Address(host int) string { return fmt.Sprintf("10.77.%d.%d", c.number, host) }

// Allow gives the test this much time instead of five minutes.
func (c *Cluster) Allow(limit time.Duration) { c.hung.Reset(limit) }

// Bare creates machines without any Holdfast process. They are removed when the test ends.
func Bare(t testing.TB, machines int) *Cluster {
	// The name is short, because Unix socket paths are limited in length.
	dir, err := os.MkdirTemp("", "rig")
	Must(t, err)
	Must(t, os.Chmod(dir, 0o755))
	c := &Cluster{Boot: func(*Machine) {}, Dir: dir, t: t, number: clusters.Add(1)}
	c.bridge = fmt.Sprint("rig", c.number)
	Run(t, "mount", "--bind", "--make-shared", dir, dir)
	// A bridge without its own MAC address takes that of a port, which may be removed.
	Run(t, "ip", "link", "add", c.bridge, "address", "02:00:00:00:00:01", "up", "type", "bridge")
	Run(t, "ip", "address", "add", c.Address(1)+"/24", "dev", c.bridge)
	// I/O that is blocked on a volume would keep the test process from exiting. Cutting the power
	// fails the device, and so the I/O.
	c.hung = time.AfterFunc(5*time.Minute, func() {
		t.Error("the test hangs")
		showLogs(t, dir)
		for _, m := range c.Machines {
			m.PowerCut()
		}
	})
	t.Cleanup(func() {
		c.hung.Stop()
		if t.Failed() {
			showLogs(t, dir)
		}
		for _, m := range c.Machines {
			m.PowerCut()
		}
		Must(t, syscall.Unmount(dir, syscall.MNT_DETACH))
		Must(t, os.RemoveAll(dir))
	})
	for i := 1; i <= machines; i++ {
		name := fmt.Sprint("node", i)
		m := &Machine{Name: name, IP: c.Address(10 + i), Dir: dir + "/" + name, Processes: map[string]*Process{}, cluster: c, link: c.bridge + name}
		c.Machines = append(c.Machines, m)
		m.PowerOn()
	}
	return c
}

// Start creates machines that each run a node and a CSI driver. The driver gets the extra
// arguments.
func Start(t testing.TB, machines int, driver ...string) *Cluster {
	return StartWith(t, machines, nil, driver...)
}

// StartWith is Start with further arguments for the nodes.
func StartWith(t testing.TB, machines int, node []string, driver ...string) *Cluster {
	c := Bare(t, machines)
	var seeds []string
	for _, m := range c.Machines {
		seeds = append(seeds, m.IP+":10819")
	}
	c.Boot = func(m *Machine) {
		m.Spawn("node", m.Command(append([]string{Holdfast(t), "node", "--name", m.Name, "--data-dir", m.DataDir(), "--nbd", "none",
			"--listen", m.IP + ":10819", "--api", m.IP + ":10829", "--seed", strings.Join(seeds, ","),
			"--wal-segment-mib", "8", "--wal-segments", "8", "--nearly-full", "100", "--full", "100"}, node...)...))
		m.Spawn("driver", m.Command(append([]string{Holdfast(t), "csi", "--endpoint", "unix://" + m.Socket(), "--api", m.DataDir() + "/api.sock"}, driver...)...))
	}
	for _, m := range c.Machines {
		c.Boot(m)
	}
	c.Formed()
	return c
}

// Formed waits until each node sees all disks and the metadata group has its voters.
func (c *Cluster) Formed() {
	for _, m := range c.Machines {
		Eventually(c.t, m.Name+" sees the others", func() error {
			var status struct {
				Nodes []struct{ Role string }
				Disks []struct{ Backend *string }
			}
			if err := m.Ask(&status, "status"); err != nil {
				return err
			}
			disks, voters := 0, 0
			for _, disk := range status.Disks {
				if disk.Backend != nil {
					disks++
				}
			}
			for _, node := range status.Nodes {
				if node.Role == "voter" || node.Role == "leader" {
					voters++
				}
			}
			if disks < len(c.Machines) || voters < min(3, len(c.Machines)) {
				return fmt.Errorf("%d disks, %d voters", disks, voters)
			}
			return nil
		})
	}
}
