package rig

import (
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
)

// Podman runs containers with private state. They are removed when the test ends.
type Podman struct {
	t testing.TB
	// Dir is the state directory.
	Dir string
}

// NewPodman returns an instance without containers or images.
func NewPodman(t testing.TB) *Podman {
	// The name is short, because podman refuses a long state path.
	dir, err := os.MkdirTemp("", "pods")
	Must(t, err)
	// The state is on tmpfs. Otherwise each container's exit would flush the disk that the nodes
	// use.
	Must(t, syscall.Mount("tmpfs", dir, "tmpfs", 0, "mode=755"))
	p := &Podman{t, dir}
	t.Cleanup(func() {
		if t.Failed() {
			for name := range strings.FieldsSeq(p.Do("ps", "--all", "--format", "{{.Names}}")) {
				said, _ := p.Command("logs", "--tail", "25", name).CombinedOutput()
				t.Logf("%s ends with:\n%s", name, said)
			}
		}
		p.Do("rm", "--all", "--force", "--time", "0")
		Must(t, syscall.Unmount(dir, syscall.MNT_DETACH))
		Must(t, os.RemoveAll(dir))
	})
	Must(t, os.WriteFile(dir+"/containers.conf", []byte("[engine]\nlock_type = \"file\"\nexit_command_delay = 0\n"), 0o644))
	return p
}

// Command builds a podman command that uses this instance's state.
func (p *Podman) Command(words ...string) *exec.Cmd {
	command := exec.Command("podman", append([]string{
		"--root", p.Dir + "/root", "--runroot", p.Dir + "/run", "--tmpdir", p.Dir + "/tmp", "--storage-driver", "vfs",
		// Use runc, because crun does not support hosts that mix cgroup v1 and v2.
		"--runtime", "runc", "--cgroup-manager", "cgroupfs", "--events-backend", "none",
	}, words...)...)
	command.Env = append(os.Environ(), "CONTAINERS_CONF="+p.Dir+"/containers.conf")
	return command
}

// Do runs a Command that has to succeed.
func (p *Podman) Do(words ...string) string {
	p.t.Helper()
	said, err := Output(p.Command(words...))
	Must(p.t, err)
	return said
}

// Run starts a container without any capability.
func (p *Podman) Run(words ...string) string {
	p.t.Helper()
	return p.Do(append([]string{
		"run", "--cap-drop", "all", "--security-opt", "no-new-privileges", "--cgroups", "no-conmon", "--pull", "never",
		// Podman's own limits are higher than a root without CAP_SYS_RESOURCE may set.
		"--ulimit", "nofile=4096:4096", "--ulimit", "nproc=4096:4096", "--log-driver", "k8s-file", "--http-proxy=false",
	}, words...)...)
}
