package applications

import (
	"os"
	"strings"
	"testing"

	apps "k8s.io/api/apps/v1"
	core "k8s.io/api/core/v1"
	storage "k8s.io/api/storage/v1"
	"sigs.k8s.io/yaml"

	"holdfast/tests/kubernetes/rig"
)

const deploy = "../../../deploy"

// An example is what a file of deploy/examples says.
type example struct {
	apps.StatefulSet
	config core.ConfigMap
	// class is the one that examples may name beside the chart's, whose parameters it has.
	class storage.StorageClass
}

// load reads an example, in which each of the pairs of old and new text is replaced.
func load(t *testing.T, name string, pairs ...string) *example {
	e := &example{}
	for _, file := range []string{name, "sync-class"} {
		text, err := os.ReadFile(deploy + "/examples/" + file + ".yaml")
		rig.Must(t, err)
		for document := range strings.SplitSeq(strings.NewReplacer(pairs...).Replace(string(text)), "\n---\n") {
			var head struct{ Kind string }
			rig.Must(t, yaml.Unmarshal([]byte(document), &head))
			if into, ok := map[string]any{"StatefulSet": &e.StatefulSet, "ConfigMap": &e.config, "StorageClass": &e.class}[head.Kind]; ok {
				rig.Must(t, yaml.UnmarshalStrict([]byte(document), into))
			}
		}
	}
	return e
}

// provision makes a volume for each claim, of the claim's name.
func (e *example) provision(c *rig.Cluster) (volumes []*rig.Volume) {
	for _, claim := range e.Spec.VolumeClaimTemplates {
		files := rig.Files("ext4")
		if *claim.Spec.StorageClassName == e.class.Name {
			files = rig.Files(e.class.Parameters["csi.storage.k8s.io/fstype"], e.class.MountOptions...)
		}
		volumes = append(volumes, c.Create(claim.Name, claim.Spec.Resources.Requests.Storage().Value(), files, e.class.Parameters))
	}
	return volumes
}
