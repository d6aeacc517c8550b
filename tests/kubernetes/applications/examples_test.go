//go:build applications

package applications

import (
	"fmt"
	"os"
	"testing"
	"time"
)

// writing is how long the client writes undisturbed before a fault.
const writing = 10 * time.Second

func builtRoot(t *testing.T) root {
	dir := os.Getenv("APPLICATIONS_ROOT")
	if dir == "" {
		t.Fatal("APPLICATIONS_ROOT names no root file system; tests/kubernetes/applications/run makes one")
	}
	return root{dir: dir}
}

// The power cut is one, the check can fail, and the examples need their settings.
func TestWhatIsNotFlushedIsMissed(t *testing.T) {
	for _, careless := range []struct{ name, old, new string }{
		{"redis", "- always", `- "no"`},
		{"kafka", "log.flush.interval.messages=1", ""},
		{"s3", "[sync]", "[]"},
	} {
		t.Run(careless.name, func(t *testing.T) {
			tr := begin(t, builtRoot(t), load(t, careless.name, careless.old, careless.new))
			time.Sleep(writing)
			o, _ := tr.cutPower()
			t.Logf("found %d of %d", o.found, o.acknowledged)
			if o.err == nil || o.found == o.acknowledged {
				t.Error("no write is missed")
			}
		})
	}
}

func TestExamples(t *testing.T) {
	table := "| Application | Killed | Away, s | Volumes mounted after, s | Acknowledged | Found |\n|---|---|--:|--:|--:|--:|\n"
	for _, name := range []string{"postgresql", "mariadb", "redis", "zookeeper", "kafka", "etcd", "wordpress", "s3"} {
		t.Run(name, func(t *testing.T) {
			note := func(killed string, o outcome, mounted string) {
				table += fmt.Sprintf("| %s | %s | %.1f | %s | %d | %d |\n", name, killed, o.awaySeconds, mounted, o.acknowledged, o.found)
				o.mustBeWhole(t)
			}
			tr := begin(t, builtRoot(t), load(t, name))
			time.Sleep(writing)
			note("container", tr.kill(), "")
			time.Sleep(writing)
			moved, mounted := tr.cutPower()
			note("node", moved, fmt.Sprintf("%.1f", mounted.Seconds()))
		})
	}
	fmt.Print("\n", table, "\n")
}
