package applications

import (
	"os"
	"slices"
	"strings"
	"testing"

	"holdfast/tests/kubernetes/rig"
)

// A root stands in for an image.
type root struct {
	dir string
	// flags of podman complete it.
	flags []string
}

// podman runs containers of one root.
type podman struct {
	*rig.Podman
	t    *testing.T
	root root
}

// newPodman has containers that know these names at this address, and no others.
func newPodman(t *testing.T, r root, address string, names ...string) *podman {
	p := &podman{rig.NewPodman(t), t, r}
	rig.Must(t, os.WriteFile(p.Dir+"/hosts", []byte("127.0.0.1 localhost pod\n"+address+" "+strings.Join(names, " ")+"\n"), 0o644))
	return p
}

// run starts a container. What it writes outside its volumes goes with it.
func (p *podman) run(name string, flags, command []string) {
	p.t.Helper()
	p.Run(slices.Concat(
		[]string{"--name", name, "--dns", "none", "--hostname", "pod", "--no-hosts", "--volume", p.Dir + "/hosts:/etc/hosts:ro"},
		p.root.flags, flags, []string{"--rootfs", p.root.dir + ":O"}, command)...)
}
