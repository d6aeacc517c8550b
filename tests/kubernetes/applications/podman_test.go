package applications

import (
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"

	"holdfast/tests/kubernetes/rig"
)

// A root stands in for an image.
type root struct {
	dir string
	// flags of podman complete it.
	flags []string
}

// podman runs containers of one root, and shares no state with any other.
type podman struct {
	t    *testing.T
	dir  string
	root root
}

// newPodman has containers that know these names at this address, and no others. They go with the test.
func newPodman(t *testing.T, r root, address string, names ...string) *podman {
	// Short: podman refuses a long path for its state.
	dir, err := os.MkdirTemp("", "pods")
	rig.Must(t, err)
	// In memory, or the end of each container would flush the disk that the nodes use.
	rig.Must(t, syscall.Mount("tmpfs", dir, "tmpfs", 0, "mode=755"))
	p := &podman{t, dir, r}
	t.Cleanup(func() {
		if t.Failed() {
			for name := range strings.FieldsSeq(p.do("ps", "--all", "--format", "{{.Names}}")) {
				said, _ := p.command("logs", "--tail", "25", name).CombinedOutput()
				t.Logf("%s ends with:\n%s", name, said)
			}
		}
		p.do("rm", "--all", "--force", "--time", "0")
		rig.Must(t, syscall.Unmount(dir, syscall.MNT_DETACH))
		rig.Must(t, os.RemoveAll(dir))
	})
	rig.Must(t, os.WriteFile(dir+"/hosts", []byte("127.0.0.1 localhost pod\n"+address+" "+strings.Join(names, " ")+"\n"), 0o644))
	rig.Must(t, os.WriteFile(dir+"/containers.conf", []byte("[engine]\nlock_type = \"file\"\nexit_command_delay = 0\n"), 0o644))
	return p
}

func (p *podman) command(words ...string) *exec.Cmd {
	command := exec.Command("podman", append([]string{
		"--root", p.dir + "/root", "--runroot", p.dir + "/run", "--tmpdir", p.dir + "/tmp", "--storage-driver", "vfs",
		// Not crun, which does not support machines with both versions of cgroups.
		"--runtime", "runc", "--cgroup-manager", "cgroupfs", "--events-backend", "none",
	}, words...)...)
	command.Env = append(os.Environ(), "CONTAINERS_CONF="+p.dir+"/containers.conf")
	return command
}

func (p *podman) do(words ...string) string {
	p.t.Helper()
	said, err := rig.Output(p.command(words...))
	rig.Must(p.t, err)
	return said
}

// run starts a container without any capability. What it writes outside its volumes goes with it.
func (p *podman) run(name string, flags, command []string) {
	p.t.Helper()
	p.do(slices.Concat([]string{
		"run", "--name", name, "--cap-drop", "all", "--security-opt", "no-new-privileges", "--cgroups", "no-conmon",
		// Podman's own limits are higher than a root without CAP_SYS_RESOURCE may set.
		"--ulimit", "nofile=4096:4096", "--ulimit", "nproc=4096:4096",
		"--log-driver", "k8s-file", "--http-proxy=false", "--dns", "none", "--hostname", "pod",
		"--no-hosts", "--volume", p.dir + "/hosts:/etc/hosts:ro",
	}, p.root.flags, flags, []string{"--rootfs", p.root.dir + ":O"}, command)...)
}
