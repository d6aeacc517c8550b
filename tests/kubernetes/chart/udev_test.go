package chart

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"holdfast/tests/kubernetes/rig"
)

// The init container runs with only those programs that it may expect in the image.
func TestTheDevicesPodInstallsTheUdevRuleOfThePackage(t *testing.T) {
	t.Parallel()
	_, pods := render(t)
	container := pods["devices"].Spec.InitContainers[0]
	programs, rules := t.TempDir(), t.TempDir()
	for _, name := range []string{"ln", "rm"} {
		path, err := exec.LookPath(name)
		rig.Must(t, err)
		rig.Must(t, os.Symlink(path, programs+"/"+name))
	}
	install := func(dir string) string {
		command := exec.Command("sh", "-c", strings.ReplaceAll(container.Command[2], container.VolumeMounts[0].MountPath, dir))
		command.Env = []string{"PATH=" + programs, container.Env[0].Name + "=" + container.Env[0].Value}
		said, err := command.CombinedOutput()
		rig.Must(t, err)
		return string(said)
	}

	rig.Must(t, os.WriteFile(rules+"/12-holdfast.rules", []byte("an earlier rule"), 0o644))
	said := install(rules)
	installed, _ := os.ReadFile(rules + "/12-holdfast.rules")
	packaged, err := os.ReadFile(deploy + "/../dist/udev/12-holdfast.rules")
	rig.Must(t, err)
	if files, _ := os.ReadDir(rules); said != "" || len(files) != 1 || string(installed) != string(packaged) {
		t.Errorf("the container printed %q, left %v, and installed:\n%s", said, files, installed)
	}
	if said := install(rules + "/missing"); !strings.Contains(said, "cannot install") {
		t.Errorf("a failure is not reported: %q", said)
	}
}
