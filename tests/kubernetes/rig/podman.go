package rig

import (
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
)

// Podman runs containers, and shares no state with any other. They go with the test.
type Podman struct {
	t testing.TB
	// Dir has its state.
	Dir string
}

// NewPodman has no containers and no images.
func NewPodman(t testing.TB) *Podman {
	// Short: podman refuses a long path for its state.
	dir, err := os.MkdirTemp("", "pods")
	Must(t, err)
	// In memory, or the end of each container would flush the disk that the nodes use.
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

// Command is one of podman.
func (p *Podman) Command(words ...string) *exec.Cmd {
	command := exec.Command("podman", append([]string{
		"--root", p.Dir + "/root", "--runroot", p.Dir + "/run", "--tmpdir", p.Dir + "/tmp", "--storage-driver", "vfs",
		// Not crun, which does not support machines with both versions of cgroups.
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
