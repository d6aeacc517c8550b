package driver

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"

	"holdfast/tests/kubernetes/rig"
)

func TestWritesOfAPartitionedNodeAreFenced(t *testing.T) {
	t.Parallel()
	c, ctx := rig.Start(t, 3, "--gone-after=2s"), t.Context()
	old, next := c.Machines[0], c.Machines[1]
	alone, files := c.Create("alone", 64*mib, rig.Block(), nil), c.Create("files", 64*mib, rig.Files("xfs", "nouuid"), nil)
	shared := c.Create("shared", 64*mib, rig.Block(), nil).As(csi.VolumeCapability_AccessMode_MULTI_NODE_MULTI_WRITER)
	all := map[*rig.Volume]string{alone: "", shared: "", files: "/file"}
	for v, file := range all {
		rig.Must(t, put(old.Mount(v)+file, "one"))
	}
	next.Mount(shared)
	old.Plug(false)
	late := make(chan error, len(all))
	for v, file := range all {
		go func() { late <- put(old.Target(v, "pod")+file, "old") }()
	}
	rig.Eventually(t, "detach", func() error { return next.Detach(ctx, shared, old) })
	for v, file := range all {
		holds(t, next.Mount(v)+file, "one")
		rig.Must(t, put(next.Target(v, "pod")+file, "new"))
	}
	health, err := next.Controller.ControllerGetVolumeHealth(ctx, &csi.ControllerGetVolumeHealthRequest{VolumeId: alone.ID})
	if found := health.GetVolumeHealth().GetHealthStatuses(); len(found) != 1 || !strings.Contains(found[0].Message, "lacks a replica") {
		t.Fatal("it lacks a replica:", health, err)
	}
	old.Plug(true)
	for range all {
		if <-late == nil {
			t.Fatal("a write of the old node was acknowledged")
		}
	}
	for v, file := range all {
		old.Unmount(v)
		holds(t, next.Target(v, "pod")+file, "new")
	}
}

func TestStaleCallsChangeNothing(t *testing.T) {
	t.Parallel()
	c, ctx := rig.Start(t, 3), t.Context()
	m, v := c.Machines[0], c.Create("db", 64*mib, rig.Files("ext4"), nil)
	over, err := m.Attach(ctx, v)
	rig.Must(t, errors.Join(err, m.Detach(ctx, v, m)))
	m.Mount(v)
	refused(t, m.Stage(ctx, v, over), codes.FailedPrecondition, "under attachment")
	remove := func() error {
		_, err := m.Controller.DeleteVolume(ctx, &csi.DeleteVolumeRequest{VolumeId: v.ID})
		return err
	}
	refused(t, remove(), codes.FailedPrecondition, "attached")
	m.Unmount(v)
	refused(t, m.Publish(ctx, v, "pod", false), codes.FailedPrecondition, "not staged")
	rig.Must(t, remove())

	later := c.Create("db", 64*mib, rig.Files("ext4"), nil)
	dir := m.Mount(later)
	rig.Must(t, errors.Join(m.Unstage(ctx, v), m.Detach(ctx, v, m), remove(), m.Detach(ctx, later, c.Machines[1])))
	rig.Must(t, put(dir+"/file", "text"))
}

func TestOneConcurrentCallWinsAndCancelledCallsCanBeRetried(t *testing.T) {
	t.Parallel()
	c := rig.Start(t, 3)
	v := c.Create("db", 64*mib, rig.Files("ext4"), nil)
	random := rand.New(rand.NewPCG(1, 2))
	// Make three concurrent calls that are cancelled early, then repeat the call until it has
	// succeeded twice.
	roughly := func(call func(context.Context) error) {
		var calls sync.WaitGroup
		for range 3 {
			ctx, cancel := context.WithTimeout(t.Context(), time.Duration(random.IntN(40))*time.Millisecond)
			defer cancel()
			calls.Go(func() { _ = call(ctx) })
		}
		calls.Wait()
		for range 2 {
			rig.Eventually(t, "a call", func() error { return call(t.Context()) })
		}
	}
	for round := range 5 {
		var winner atomic.Pointer[rig.Machine]
		var attached map[string]string
		rig.Eventually(t, "one gets it", func() error {
			var calls sync.WaitGroup
			for _, m := range c.Machines {
				calls.Go(func() {
					if got, err := m.Attach(t.Context(), v); err == nil {
						if attached = got; winner.Swap(m) != nil {
							t.Error("two nodes have it")
						}
					}
				})
			}
			calls.Wait()
			return rig.Unless(winner.Load() != nil, "nobody has")
		})
		m := winner.Load()
		rig.Must(t, rig.Unless(attached["attachment"] == fmt.Sprint(round+1), "one took it from another: ", attached))
		roughly(func(ctx context.Context) error { return m.Stage(ctx, v, attached) })
		roughly(func(ctx context.Context) error { return m.Publish(ctx, v, "pod", false) })
		if round > 0 {
			holds(t, m.Target(v, "pod")+"/file", fmt.Sprint(round-1))
		}
		rig.Must(t, os.WriteFile(m.Target(v, "pod")+"/file", fmt.Append(nil, round), 0o644))
		roughly(func(ctx context.Context) error { return m.Unpublish(ctx, v, "pod") })
		roughly(func(ctx context.Context) error { return m.Unstage(ctx, v) })
		roughly(func(ctx context.Context) error { return m.Detach(ctx, v, m) })
		if left, _ := filepath.Glob(m.Dir + "/dev/*"); left != nil {
			t.Fatal("left over:", left)
		}
	}
}

func TestTheNextPodGetsANewDeviceWhenTheOldHasFailed(t *testing.T) {
	t.Parallel()
	c, ctx := rig.Start(t, 1), t.Context()
	m, v := c.Machines[0], c.Create("db", 64*mib, rig.Files("ext4"), nil)
	rig.Must(t, put(m.Mount(v)+"/file", "text"))
	// Without a device supervisor, the helper processes die with the driver's container.
	m.Processes["driver"].End(syscall.SIGKILL)
	m.Processes["node"].End(syscall.SIGKILL)
	c.Boot(m)
	rig.Eventually(t, "the old pod goes", func() error { return m.Unpublish(ctx, v, "pod") })
	rig.Eventually(t, "the next comes", func() error { return m.Publish(ctx, v, "next", false) })
	holds(t, m.Target(v, "next")+"/file", "text")
}
