package chart

import (
	"errors"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"holdfast/tests/kubernetes/rig"
)

// A kubelet with such a lease is late after 4.5 s.
const shortLease, longerThanLate = 12 * time.Second, 7 * time.Second

// watched has a volume and its pod on the last machine, bystanders, and a controller on the first.
func watched(t *testing.T) (r *release, watcher, holder *rig.Machine) {
	t.Parallel()
	r = install(t, shortLease, nil, "controller.goneAfter=1s")
	watcher, holder = r.Machines[0], r.Machines[2]
	rig.Must(t, errors.Join(holder.Ask(nil, "volume", "create", "db", "--size", "64MiB"), holder.Ask(nil, "volume", "attach", "db")))
	r.api.Add(`{apiVersion: v1, kind: PersistentVolume, metadata: {name: db}, spec: {claimRef: {namespace: default, name: db-data}}}`)
	r.addAttachment(holder, rig.Driver, "db")
	r.addPod(holder, "db", "ephemeral: {}")
	r.addPod(holder, "web", "persistentVolumeClaim: {claimName: other}")
	r.addPod(watcher, "waits", "persistentVolumeClaim: {claimName: db-data}")
	r.start(watcher, "controller", "control")
	return r, watcher, holder
}

func isAttached(t *testing.T, asked *rig.Machine) bool {
	var volume struct{ Attached any }
	rig.Must(t, asked.Ask(&volume, "volume", "show", "db"))
	return volume.Attached != nil
}

func TestOneWitnessIsNotEnough(t *testing.T) {
	r, watcher, holder := watched(t)
	untouched := func() {
		t.Helper()
		time.Sleep(longerThanLate)
		rig.Must(t, errors.Join(r.tainted(holder), r.hasPods("db", "waits", "web"), rig.Unless(isAttached(t, watcher), "shut out")))
	}
	r.silent.Store(holder, true)
	untouched()
	r.silent.Delete(holder)
	time.Sleep(shortLease / 4)
	// Its node is upgraded, slowly, and the controller hears of no renewal.
	r.api.Deaf.Store(true)
	r.stop(holder, "node")
	untouched()
	r.silent.Store(holder, true)
	rig.Eventually(t, "both agree", func() error { return r.tainted(holder, outOfService, left) })
}

func TestALostNodeIsDealtWithThroughBrokenWatchesAndConflicts(t *testing.T) {
	r, watcher, holder := watched(t)
	defer rig.Repeat(func() error {
		time.Sleep(700 * time.Millisecond)
		r.api.BreakWatches()
		return nil
	})()
	r.api.Conflicts.Store(3)
	r.api.Down.Store(true)
	r.powerCut(holder)
	time.Sleep(2 * time.Second)
	r.api.Down.Store(false)
	rig.Eventually(t, "its pod is deleted", func() error { return r.hasPods("waits", "web") })
	rig.Must(t, rig.Unless(!isAttached(t, watcher), "it was not shut out before"))
	rig.Eventually(t, "it is out of service", func() error { return r.tainted(holder, outOfService, left) })

	// Another controller takes the taints away, and leaves those of others.
	watcher.Processes["control"].End(syscall.SIGKILL)
	r.start(r.Machines[1], "controller", "control")
	rig.Must(t, r.api.StorageV1().VolumeAttachments().Delete(t.Context(), holder.Name+"-db", metav1.DeleteOptions{}))
	holder.PowerOn()
	rig.Eventually(t, "it is back", func() error { return r.tainted(holder) })
	node, err := r.api.CoreV1().Nodes().Get(t.Context(), holder.Name, get)
	rig.Must(t, errors.Join(err, rig.Unless(len(node.Spec.Taints) == 3, node.Spec.Taints)))
}

func TestANodeWithVolumesOfOthersOnlyLosesOurs(t *testing.T) {
	r, _, holder := watched(t)
	r.addAttachment(holder, "csi.example", "theirs")
	r.powerCut(holder)
	rig.Eventually(t, "its pod is deleted", func() error { return errors.Join(r.tainted(holder, left), r.hasPods("waits", "web")) })
	all, err := r.api.StorageV1().VolumeAttachments().List(t.Context(), metav1.ListOptions{})
	rig.Must(t, errors.Join(err, rig.Unless(len(all.Items) == 1 && all.Items[0].Spec.Attacher == "csi.example", all)))
}

func TestOneClusterFormsAndOutlivesAllItsAddressesAndItsFounder(t *testing.T) {
	t.Parallel()
	r := install(t, shortLease, nil, "node.settings.replace_after=5s,node.settings.shrink_after_ms=2000")
	for i, m := range r.Machines {
		r.stop(m, "node")
		m.Readdress(r.Address(20 + i))
	}
	for _, m := range r.Machines {
		r.start(m, "node")
	}
	r.Formed()
	rig.Eventually(t, "each has a zone", func() error {
		return r.Machines[0].Ask(nil, "volume", "create", "db", "--size", "64MiB", "--zones", "hard", "--replicas", "3")
	})
	lot, err := r.api.CoreV1().ConfigMaps(namespace).Get(t.Context(), "holdfast-founder", get)
	rig.Must(t, err)
	var founder *rig.Machine
	for _, m := range r.Machines {
		if r.stop(m, "node"); strings.HasPrefix(lot.Data["founder"], m.Name) {
			founder = m
		}
	}
	rig.Must(t, os.RemoveAll(founder.Dir+"/var/lib/holdfast"))
	rig.Must(t, os.Remove(founder.Processes["node"].Log))
	founder.Readdress(r.Address(30))
	r.start(founder, "node")
	rig.Eventually(t, "it comes back empty, and forms no second cluster", func() error {
		log, _ := os.ReadFile(founder.Processes["node"].Log)
		return rig.Unless(strings.Contains(string(log), "does not form a cluster itself"), string(log))
	})
	r.stop(founder, "node")
	var other *rig.Machine
	for _, m := range r.Machines {
		if m != founder {
			r.start(m, "node")
			other = m
		}
	}
	rig.Eventually(t, "its former self is removed", func() error {
		_, err := rig.Output(other.Command(rig.Holdfast(t), "node", "remove", "--force", founder.Name, "--data-dir", other.DataDir()))
		return err
	})
	r.start(founder, "node")
	r.Formed()
}

func TestRawDevicesAreChosenByAPattern(t *testing.T) {
	t.Parallel()
	r := install(t, shortLease, nil)
	m := r.Machines[0]
	rig.Run(t, "truncate", "-s", "1G", m.Dir+"/raw")
	device := strings.TrimSpace(rig.Run(t, "losetup", "--show", "-f", m.Dir+"/raw"))
	// The machine gives back what its /dev names.
	rig.Must(t, errors.Join(os.Symlink(device, m.Dir+"/dev/nvme-a"), os.WriteFile(m.Dir+"/dev/nvme-file", nil, 0o644)))
	r.stop(m, "node")
	_, r.pods = render(t, "node.devices={/dev/nvme-*,/dev/*-a}")
	r.start(m, "node")
	rig.Eventually(t, "it is a disk", func() error {
		var disks []struct{ Path string }
		err := m.Ask(&disks, "disk", "list")
		return rig.Unless(len(disks) == 4, disks, err)
	})
}
