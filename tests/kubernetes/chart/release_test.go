package chart

import (
	"fmt"
	"os"
	"os/exec"
	"path"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	core "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/tools/clientcmd"

	"holdfast/tests/kubernetes/apiserver"
	"holdfast/tests/kubernetes/rig"
)

var get = metav1.GetOptions{}

const small = "node.settings.wal_segment_mib=8,node.settings.nearly_full=100,node.settings.full=100"

// A release is the chart on three machines. Its containers are processes there, with the commands, environment and
// accounts that it gives them, and with its paths below the machine's directory.
type release struct {
	*rig.Cluster
	t    *testing.T
	api  *apiserver.Server
	pods map[string]core.PodTemplateSpec
	// silent has the machines whose kubelet renews no lease.
	silent sync.Map
	// tokens is what the Secret of that name holds.
	tokens map[string]string
}

// install runs the nodes, and these other components on each machine. Kubelets have leases of that length.
func install(t *testing.T, lease time.Duration, components []string, values ...string) *release {
	manifest, pods := render(t, append(values, small)...)
	c := rig.Bare(t, 3)
	r := &release{Cluster: c, t: t, api: apiserver.Start(t, c.Address(1)), pods: pods}
	r.api.Add("%s", manifest)
	r.api.Authorize()
	r.api.Add(`{apiVersion: apps/v1, kind: ReplicaSet, metadata: {name: set, namespace: %s,
  ownerReferences: [{apiVersion: apps/v1, kind: Deployment, name: holdfast-controller, uid: a, controller: true}]}}`, namespace)
	c.Boot = func(m *rig.Machine) {
		r.silent.Delete(m)
		for _, component := range append([]string{"node"}, components...) {
			r.start(m, component)
		}
	}
	var booted sync.WaitGroup
	for _, m := range c.Machines {
		r.api.Add(`{apiVersion: v1, kind: Node, metadata: {name: %s, labels: {topology.kubernetes.io/zone: zone-%[1]s}}}`, m.Name)
		r.api.Add(`{apiVersion: coordination.k8s.io/v1, kind: Lease, metadata: {name: %s, namespace: kube-node-lease}}`, m.Name)
		go r.renew(m, lease)
		booted.Go(func() { c.Boot(m) })
	}
	if booted.Wait(); t.Failed() {
		t.FailNow()
	}
	c.Formed()
	return r
}

func (r *release) renew(m *rig.Machine, lease time.Duration) {
	for ctx := r.t.Context(); ctx.Err() == nil; time.Sleep(lease / 4) {
		if _, silent := r.silent.Load(m); !silent {
			renewal := fmt.Appendf(nil, `{"spec":{"leaseDurationSeconds":%v,"renewTime":%q}}`, lease.Seconds(), time.Now().Format(metav1.RFC3339Micro))
			_, _ = r.api.CoordinationV1().Leases("kube-node-lease").Patch(ctx, m.Name, types.MergePatchType, renewal, metav1.PatchOptions{})
		}
	}
}

func (r *release) powerCut(m *rig.Machine) {
	r.silent.Store(m, true)
	m.PowerCut()
}

// start runs a pod: all its containers, or those that are named.
func (r *release) start(m *rig.Machine, component string, only ...string) {
	pod, pods := r.pods[component], r.api.CoreV1().Pods(namespace)
	pod.Name = component + "-" + m.Name
	pod.OwnerReferences = []metav1.OwnerReference{{APIVersion: "apps/v1", Kind: "ReplicaSet", Name: "set", UID: "b", Controller: new(true)}}
	_ = pods.Delete(r.t.Context(), pod.Name, *metav1.NewDeleteOptions(0))
	_, err := pods.Create(r.t.Context(), &core.Pod{ObjectMeta: pod.ObjectMeta, Spec: pod.Spec, Status: core.PodStatus{PodIP: m.IP}}, metav1.CreateOptions{})
	rig.Must(r.t, err)
	rig.Must(r.t, clientcmd.WriteToFile(r.api.Config(namespace, pod.Spec.ServiceAccountName), m.Dir+"/"+component+".config"))
	for _, container := range pod.Spec.InitContainers {
		_, err := rig.Output(r.command(m, component, container, slices.Concat([]string{"timeout", "120"}, container.Command, container.Args)))
		rig.Must(r.t, err)
	}
	for _, container := range pod.Spec.Containers {
		// A host name for elections, and for the keeper process ids that mean nothing to the driver.
		words := []string{"unshare", "--uts", "sh", "-c", "hostname " + pod.Name + ` && exec "$@"`, "sh"}
		if component == "devices" {
			words = []string{"unshare", "--pid", "--fork", "--kill-child"}
		}
		if container.Command == nil {
			container.Command = []string{strings.Split(path.Base(container.Image), ":")[0]}
			if pod.Spec.ServiceAccountName != "" {
				container.Command = append(container.Command, "--kubeconfig="+m.Dir+"/"+component+".config")
			}
		}
		if only == nil || slices.Contains(only, container.Name) {
			m.Spawn(container.Name, r.command(m, component, container, slices.Concat(words, container.Command, container.Args)))
		}
	}
}

func (r *release) stop(m *rig.Machine, component string) {
	for _, container := range slices.Backward(r.pods[component].Spec.Containers) {
		m.Processes[container.Name].End(syscall.SIGTERM)
	}
}

// ask runs the readiness probe of a pod, or the command of one that has none.
func (r *release) ask(m *rig.Machine, component string) error {
	container := r.pods[component].Spec.Containers[0]
	if container.ReadinessProbe != nil {
		container.Command = container.ReadinessProbe.Exec.Command
	}
	_, err := rig.Output(r.command(m, component, container, container.Command))
	return err
}

func (r *release) command(m *rig.Machine, component string, container core.Container, words []string) *exec.Cmd {
	volumes := r.pods[component].Spec.Volumes
	pairs := []string{"holdfast-api:", m.IP + ":"}
	for _, mount := range container.VolumeMounts {
		dir := m.Dir + "/" + component + "/" + mount.Name
		if host := volumes[slices.IndexFunc(volumes, func(it core.Volume) bool { return it.Name == mount.Name })].HostPath; host != nil {
			dir = m.Dir + host.Path
		}
		rig.Must(r.t, os.MkdirAll(dir, 0o755))
		pairs = append(pairs, mount.MountPath, dir)
	}
	env := []string{
		"PATH=" + path.Dir(rig.Holdfast(r.t)) + ":" + os.Getenv("PATH"), "KUBECONFIG=" + m.Dir + "/" + component + ".config",
		// The mock sends no lists by watches.
		"KUBE_FEATURE_WatchListClient=false",
	}
	fields := map[string]string{"spec.nodeName": m.Name, "status.podIP": m.IP, "metadata.namespace": namespace, "metadata.name": component + "-" + m.Name}
	for _, variable := range container.Env {
		if from := variable.ValueFrom; from != nil && from.SecretKeyRef != nil {
			variable.Value = r.tokens[from.SecretKeyRef.Key]
		} else if from != nil {
			variable.Value = fields[variable.ValueFrom.FieldRef.FieldPath]
		}
		env = append(env, variable.Name+"="+strings.NewReplacer(pairs...).Replace(variable.Value))
		pairs = append(pairs, "$("+variable.Name+")", variable.Value)
	}
	command := m.Command(strings.Split(strings.NewReplacer(pairs...).Replace(strings.Join(words, "\x00")), "\x00")...)
	command.Env = env
	return command
}

// tainted is nil when a node has just these of the controller's taints.
func (r *release) tainted(m *rig.Machine, wanted ...string) error {
	node, err := r.api.CoreV1().Nodes().Get(r.t.Context(), m.Name, get)
	rig.Must(r.t, err)
	var has []string
	for _, taint := range node.Spec.Taints {
		if !strings.HasPrefix(taint.Key, "other-") {
			has = append(has, taint.ToString())
		}
	}
	return rig.Unless(slices.Equal(has, wanted), has)
}

const (
	outOfService = "node.kubernetes.io/out-of-service=holdfast:NoExecute"
	left         = rig.Driver + "/lost=left:NoSchedule"
)

func (r *release) addAttachment(m *rig.Machine, driver, volume string) {
	r.api.Add(`{apiVersion: storage.k8s.io/v1, kind: VolumeAttachment, metadata: {name: %s-%s},
  spec: {attacher: %s, nodeName: %[1]s, source: {persistentVolumeName: %s}}}`, m.Name, volume, driver)
}

func (r *release) addPod(m *rig.Machine, name, source string) {
	r.api.Add(`{apiVersion: v1, kind: Pod, metadata: {name: %s, namespace: default},
  spec: {nodeName: %s, containers: [], volumes: [{name: data, %s}]}}`, name, m.Name, source)
}

// hasPods is nil when just these applications are left.
func (r *release) hasPods(wanted ...string) error {
	pods, err := r.api.CoreV1().Pods("default").List(r.t.Context(), metav1.ListOptions{})
	rig.Must(r.t, err)
	var names []string
	for _, pod := range pods.Items {
		names = append(names, pod.Name)
	}
	slices.Sort(names)
	return rig.Unless(slices.Equal(names, wanted), names)
}
