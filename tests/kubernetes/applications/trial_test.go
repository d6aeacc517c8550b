// Package applications runs the examples of deploy/examples as containers on volumes of the driver, and takes their
// processes and their machines from them while the clients of deploy/test/clients write.
package applications

import (
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"holdfast/tests/kubernetes/rig"
)

func TestMain(m *testing.M) { rig.Main(m) }

// A trial is an example on the first of three machines, and a client elsewhere that writes to it.
type trial struct {
	*podman
	example *example
	cluster *rig.Cluster
	volumes []*rig.Volume
	pod     *pod
	// service is the address that follows the pod.
	service string
}

// An outcome is what the client saw of a fault. Writes are counted from the trial's start.
type outcome struct {
	awaySeconds         float64
	acknowledged, found int
	// err is the client's verdict.
	err error
}

func begin(t *testing.T, r root, e *example) *trial {
	c := rig.Start(t, 3)
	tr := &trial{example: e, cluster: c, volumes: e.provision(c), service: c.Address(100)}
	tr.podman = newPodman(t, r, tr.service, e.Name, e.Name+"."+namespace+".svc")
	tr.pod = newPod(tr.podman, e, tr.volumes, c.Machines[0])
	tr.serve()
	clients, err := filepath.Abs(deploy + "/test/clients")
	rig.Must(t, err)
	tr.run("client", []string{
		"--detach", "--network", "host", "--user", "1000:1000", "--volume", clients + ":/clients:ro",
		"--env", "APPLICATION=" + e.Name, "--env", "PASSWORD=" + password, "--env", fmt.Sprint("PATIENCE_S=", rig.Patience.Seconds()),
	}, []string{"/clients/client", "write"})
	tr.awaitWrites()
	return tr
}

// serve starts a new pod, and leads the service's address to it once it is ready.
func (tr *trial) serve() {
	tr.pod.start()
	m := tr.pod.machine
	_, err := rig.Output(m.Command("ip", "address", "add", tr.service+"/32", "dev", "lo"))
	rig.Must(tr.t, err)
	rig.Run(tr.t, "ip", "route", "replace", tr.service, "via", m.IP)
}

func (tr *trial) awaitWrites() { tr.Do("exec", "client", "/clients/client", "await", "20") }

// kill ends the containers and starts them where they were.
func (tr *trial) kill() outcome {
	tr.pod.kill()
	tr.pod.start()
	return tr.check()
}

// cutPower ends the pod's machine for good, and starts the pod on the next. It also says when that had the volumes.
func (tr *trial) cutPower() (outcome, time.Duration) {
	cut := time.Now()
	lost, next := tr.pod.machine, tr.cluster.Machines[1]
	lost.PowerCut()
	// As Kubernetes does for a node that is out of service, but without the time that it takes to find that out.
	for _, v := range tr.volumes {
		rig.Eventually(tr.t, "detach "+v.Name, func() error { return next.Detach(tr.t.Context(), v, lost) })
	}
	tr.pod = newPod(tr.podman, tr.example, tr.volumes, next)
	mounted := time.Since(cut)
	tr.serve()
	return tr.check(), mounted
}

func (tr *trial) check() (o outcome) {
	tr.awaitWrites()
	var said string
	said, o.err = rig.Output(tr.Command("exec", "client", "/clients/client", "check"))
	if _, err := fmt.Sscan(said, &o.awaySeconds, &o.acknowledged, &o.found); err != nil {
		tr.t.Fatalf("the client could not look for its writes: %q, %v", said, o.err)
	}
	return o
}

func (o outcome) mustBeWhole(t *testing.T) {
	t.Helper()
	if o.err != nil || o.found != o.acknowledged {
		t.Errorf("found %d of %d acknowledged writes: %v", o.found, o.acknowledged, o.err)
	}
}
