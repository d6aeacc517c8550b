package driver

import (
	"fmt"
	"sync"
	"testing"

	"holdfast/tests/kubernetes/rig"
)

// This does not test the driver. It is here because it needs machines with separate devices.
func TestTwoHostsThatAskOneNodeAtOnceDoNotBothWrite(t *testing.T) {
	t.Parallel()
	c, holdfast := rig.Bare(t, 3), rig.Holdfast(t)
	node, hosts := c.Machines[0], c.Machines[1:]
	node.Spawn("node", node.Command(holdfast, "node", "--data-dir", node.DataDir(), "--api", node.IP+":10829", "--nbd", node.IP+":10809",
		"--wal-segment-mib", "4", "--nearly-full", "100", "--full", "100"))
	for round := range 8 {
		name := fmt.Sprint("db", round)
		rig.Eventually(t, "create", func() error { return node.Ask(nil, "volume", "create", name, "--size", "16MiB") })
		var asked sync.WaitGroup
		for _, host := range hosts {
			asked.Go(func() { _ = host.Command(holdfast, "device", "attach", name, "--api", node.IP+":10829").Run() })
		}
		asked.Wait()
		writes := func(host *rig.Machine) bool {
			return host.Command("dd", "if=/dev/zero", "of=/dev/holdfast/"+name, "bs=4k", "count=1", "oflag=direct", "conv=nocreat").Run() == nil
		}
		rig.Must(t, rig.Unless(!writes(hosts[0]) || !writes(hosts[1]), "both write ", name))
		_, err := rig.Output(hosts[0].Command(holdfast, "device", "attach", name, "--take-over", "--api", node.IP+":10829"))
		rig.Must(t, rig.Unless(writes(hosts[0]), "it cannot be taken over: ", err))
	}
}
