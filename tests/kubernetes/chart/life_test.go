package chart

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	core "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	registration "k8s.io/kubelet/pkg/apis/pluginregistration/v1"

	"holdfast/tests/kubernetes/rig"
)

// With the real sidecars and all default times. What kubelets and Kubernetes' own controllers would do, the test does.
func TestADatabaseFromItsClaimToTheUninstall(t *testing.T) {
	t.Parallel()
	r := install(t, 40*time.Second, []string{"devices", "driver"}, `storageClasses.holdfast.parameters.csi\.storage\.k8s\.io/fstype=xfs`)
	first, next := r.Machines[0], r.Machines[1]
	for _, m := range r.Machines {
		r.register(m)
	}
	r.patch("/apis/apps/v1/namespaces/"+namespace+"/daemonsets/holdfast-node", `{"status":{"desiredNumberScheduled":3}}`)
	// The sidecars' leaders are on the machine that will be lost.
	r.start(first, "controller")
	v := r.provision(first)
	r.addPod(first, "db-0", "persistentVolumeClaim: {claimName: data}")
	db := &counter{t: t}
	db.start(first, first.Show(v, r.attach(first, v)))
	stop := rig.Repeat(db.count)
	r.grow(first, v)
	r.start(next, "controller")
	rig.Eventually(t, "a guard for each node", func() error {
		guards, err := r.api.AppsV1().Deployments(namespace).Get(t.Context(), "holdfast-guard", get)
		return rig.Unless(guards.Spec.Replicas != nil && *guards.Spec.Replicas == 3, err)
	})
	if err := r.ask(next, "uninstall"); err == nil || !strings.Contains(err.Error(), v.Name) {
		t.Fatal("uninstall:", err)
	}

	t.Log("memory at its peak:", peaks(first))
	r.secure(next)
	r.upgrade()
	rig.Must(t, stop())
	t.Logf("upgrade: %d writes, no error, the longest took %.1f s", db.acknowledged, db.longest.Seconds())

	stop = rig.Repeat(db.count)
	cut := time.Now()
	at := func(what string) { t.Logf("%4.1f s after the power cut: %s", time.Since(cut).Seconds(), what) }
	r.powerCut(first)
	_ = stop()
	rig.Eventually(t, "its pod is deleted", func() error { return errors.Join(r.hasPods(), r.tainted(first, outOfService, left)) })
	at("shut out, out of service, pod deleted")
	r.detach(first, v)
	at("detached")
	attached := r.attach(next, v)
	at("attached")
	dir := next.Show(v, attached)
	at("mounted")
	before := db.acknowledged
	db.start(next, dir)
	at(fmt.Sprintf("Redis writes; %d acknowledged, %d found", before, db.acknowledged-1))
	rig.Must(t, rig.Unless(db.acknowledged > before, "writes are lost"))
	rig.Must(t, rig.Unless(r.ask(next, "guard") != nil, "a second machine may be drained"))

	first.PowerOn()
	rig.Eventually(t, "all is well again", func() error { return errors.Join(r.tainted(first), r.ask(next, "guard")) })
	next.Processes["redis"].End(syscall.SIGTERM)
	next.Hide(v)
	r.detach(next, v)
	rig.Must(t, r.api.CoreV1().PersistentVolumeClaims("default").Delete(t.Context(), "data", metav1.DeleteOptions{}))
	r.patch("/api/v1/persistentvolumes/"+v.Name, `{"status":{"phase":"Released"}}`)
	rig.Eventually(t, "it may be uninstalled", func() error { return r.ask(next, "uninstall") })
}

func (r *release) patch(path, format string, values ...any) {
	r.t.Helper()
	rig.Must(r.t, r.api.RESTClient().Patch(types.MergePatchType).AbsPath(path).Body(fmt.Appendf(nil, format, values...)).Do(r.t.Context()).Error())
}

// register finds the driver by its registrar.
func (r *release) register(m *rig.Machine) {
	registrar, err := rig.Dial(m.Dir + "/var/lib/kubelet/plugins_registry/" + rig.Driver + "-reg.sock")
	rig.Must(r.t, err)
	defer registrar.Close()
	plugin, err := registration.NewRegistrationClient(registrar).GetInfo(r.t.Context(), &registration.InfoRequest{})
	rig.Must(r.t, rig.Unless(m.Dir+plugin.GetEndpoint() == m.Socket(), plugin, err))
	info, err := m.Node.NodeGetInfo(r.t.Context(), &csi.NodeGetInfoRequest{})
	rig.Must(r.t, err)
	labels, _ := json.Marshal(info.AccessibleTopology.Segments)
	r.patch("/api/v1/nodes/"+m.Name, `{"metadata":{"labels":%s}}`, labels)
	r.api.Add(`{apiVersion: storage.k8s.io/v1, kind: CSINode, metadata: {name: %s}, spec: {drivers: [{name: %s, nodeID: %s, topologyKeys: [%s]}]}}`,
		m.Name, plugin.Name, info.NodeId, strings.Join(slices.Sorted(maps.Keys(info.AccessibleTopology.Segments)), ", "))
}

const claim = "/api/v1/namespaces/default/persistentvolumeclaims/data"

func (r *release) provision(m *rig.Machine) *rig.Volume {
	rig.Eventually(r.t, "the scheduler learns of room for the claim on each node", func() error {
		rooms, err := r.api.StorageV1().CSIStorageCapacities(namespace).List(r.t.Context(), metav1.ListOptions{})
		return rig.Unless(len(rooms.Items) >= 3 && rooms.Items[0].MaximumVolumeSize.Value() >= 1<<30, rooms, err)
	})
	r.api.Add(`{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data, namespace: default,
  annotations: {volume.kubernetes.io/storage-provisioner: %s, volume.kubernetes.io/selected-node: %s}},
  spec: {storageClassName: holdfast, accessModes: [ReadWriteOnce], resources: {requests: {storage: 512Mi}}}}`, rig.Driver, m.Name)
	var all *core.PersistentVolumeList
	rig.Eventually(r.t, "the claim gets a volume", func() (err error) {
		all, err = r.api.CoreV1().PersistentVolumes().List(r.t.Context(), metav1.ListOptions{})
		return rig.Unless(len(all.Items) == 1, err)
	})
	made := all.Items[0]
	rig.Must(r.t, rig.Unless(!strings.Contains(made.Spec.NodeAffinity.String(), m.Name), "it is tied to its first node"))
	r.patch(claim, `{"spec":{"volumeName":%q},"status":{"phase":"Bound","capacity":{"storage":"512Mi"}}}`, made.Name)
	return &rig.Volume{Name: made.Name, ID: made.Spec.CSI.VolumeHandle, Context: made.Spec.CSI.VolumeAttributes, Capability: rig.Files(made.Spec.CSI.FSType, "nouuid")}
}

func (r *release) attach(m *rig.Machine, v *rig.Volume) (attached map[string]string) {
	r.addAttachment(m, rig.Driver, v.Name)
	rig.Eventually(r.t, "the volume is attached", func() error {
		it, err := r.api.StorageV1().VolumeAttachments().Get(r.t.Context(), m.Name+"-"+v.Name, get)
		attached = it.Status.AttachmentMetadata
		return rig.Unless(it.Status.Attached, it.Status, err)
	})
	return attached
}

func (r *release) detach(m *rig.Machine, v *rig.Volume) {
	all, name := r.api.StorageV1().VolumeAttachments(), m.Name+"-"+v.Name
	rig.Must(r.t, all.Delete(r.t.Context(), name, metav1.DeleteOptions{}))
	rig.Eventually(r.t, "the volume is detached", func() error {
		it, err := all.Get(r.t.Context(), name, get)
		return rig.Unless(apierrors.IsNotFound(err), it, err)
	})
}

func (r *release) grow(m *rig.Machine, v *rig.Volume) {
	r.patch(claim, `{"spec":{"resources":{"requests":{"storage":"1Gi"}}}}`)
	rig.Eventually(r.t, "the volume grows", func() error {
		_, err := m.Node.NodeExpandVolume(r.t.Context(), &csi.NodeExpandVolumeRequest{
			VolumeId: v.ID, VolumePath: m.Target(v, "pod"), CapacityRange: &csi.CapacityRange{RequiredBytes: 1 << 30},
		})
		return err
	})
}

// secure does what docs/kubernetes.md says, and replaces the controller of that machine.
func (r *release) secure(m *rig.Machine) {
	holdfast := func(words string) string {
		said, err := r.command(m, "node", r.pods["node"].Spec.Containers[0], strings.Fields("holdfast "+words)).Output()
		rig.Must(r.t, err)
		return string(said)
	}
	holdfast("cluster secure")
	r.tokens = map[string]string{"viewer": holdfast("token create chart --role viewer --expires never"), "join": holdfast("token create")}
	rig.Must(r.t, rig.Unless(strings.Contains(fmt.Sprint(r.ask(m, "guard")), "needs TLS and a token"), "a guard gets in without a token"))
	_, r.pods = render(r.t, small, "tokenSecret=tokens")
	r.stop(m, "controller")
	r.start(m, "controller")
}

// upgrade replaces pods as their DaemonSets say: each node at a new address, when the last is ready.
func (r *release) upgrade() {
	for i, m := range r.Machines {
		r.stop(m, "driver")
		r.start(m, "driver")
		r.stop(m, "node")
		m.Readdress(r.Address(20 + i))
		r.start(m, "node")
		rig.Eventually(r.t, m.Name+" is ready", func() error { return r.ask(m, "node") })
	}
}

// peaks has the most that each process of a machine has had in memory.
func peaks(m *rig.Machine) (all string) {
	pids, _ := rig.Output(exec.Command("pgrep", "--ns", fmt.Sprint(m.Processes["init"].Pid), "--nslist", "net"))
	for pid := range strings.FieldsSeq(pids) {
		status, _ := os.ReadFile("/proc/" + pid + "/status")
		words, _ := os.ReadFile("/proc/" + pid + "/cmdline")
		all += fmt.Sprintf("\n%s  %.32s", regexp.MustCompile(`VmHWM.*`).Find(status), strings.ReplaceAll(string(words), "\x00", " "))
	}
	return all
}

// A counter is a Redis that counts durably.
type counter struct {
	t            *testing.T
	socket       string
	acknowledged int
	longest      time.Duration
}

func (c *counter) start(m *rig.Machine, dir string) {
	c.socket = m.Dir + "/redis.sock"
	m.Spawn("redis", m.Command("redis-server", "--dir", dir, "--port", "0", "--unixsocket", c.socket, "--appendonly", "yes", "--appendfsync", "always", "--save", ""))
	rig.Eventually(c.t, "Redis counts", c.count)
}

func (c *counter) count() error {
	began := time.Now()
	said, err := rig.Output(exec.Command("timeout", "120", "redis-cli", "-e", "-s", c.socket, "incr", "count"))
	c.longest = max(c.longest, time.Since(began))
	if err == nil {
		_, err = fmt.Sscan(said, &c.acknowledged)
	}
	return err
}
