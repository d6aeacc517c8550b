package applications

import (
	"os"
	"testing"

	"holdfast/tests/kubernetes/rig"
)

// hostRoot has nothing but this machine's programs.
func hostRoot(t *testing.T) root {
	dir := t.TempDir()
	rig.Must(t, os.Chmod(dir, 0o755))
	for _, name := range []string{"bin", "lib", "lib64"} {
		rig.Must(t, os.Symlink("usr/"+name, dir+"/"+name))
	}
	return root{dir, []string{"--volume", "/usr:/usr:ro", "--tmpfs", "/tmp:mode=1777"}}
}

func TestRedisInAContainerOutlivesItsNode(t *testing.T) {
	tr := begin(t, hostRoot(t), load(t, "redis"))
	tr.kill().mustBeWhole(t)
	moved, _ := tr.cutPower()
	moved.mustBeWhole(t)
}
