package chart

import (
	"fmt"
	"strings"
	"testing"

	storage "k8s.io/api/storage/v1"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"holdfast/tests/kubernetes/rig"
)

// An egress policy would cut an existing installation off from its backup targets, or widen its operator's policies.
func TestEgressIsSelectedOnlyOnRequest(t *testing.T) {
	t.Parallel()
	if manifest, _ := render(t); strings.Count(manifest, "kind: NetworkPolicy") != 1 || strings.Contains(manifest, "Egress") {
		t.Error("the default values have further policies")
	}
	rules := func(value string) string {
		manifest, _ := render(t, "networkPolicy.defaultDeny=true", value)
		find(t, manifest, "NetworkPolicy", "holdfast-shares")
		return fmt.Sprint(find(t, manifest, "NetworkPolicy", "holdfast-egress").Object["spec"])
	}
	// `helm upgrade --reuse-values` of a released chart lacks the list.
	if found := rules("networkPolicy.egress=null"); !strings.Contains(found, "port:6443") {
		t.Error("the API server is unreachable:", found)
	}
	if found := rules("networkPolicy.egress[0].ports[0].port=9000"); !strings.Contains(found, "port:9000") || strings.Contains(found, "port:6443") {
		t.Error("the operator's rules do not replace the default:", found)
	}
	if _, err := helm("template", "networkPolicy.defaultDeny=true", "networkPolicy.enabled=false"); err == nil {
		t.Error("the chart accepts values with which nodes cannot reach each other")
	}
}

// Once a driver has registered, only its own report may count.
func TestEachClassHasCapacityOnNodesWithoutADriver(t *testing.T) {
	t.Parallel()
	manifest, _ := render(t, "storageClasses.two.parameters.replicas=2")
	for _, class := range []string{"holdfast", "two"} {
		var capacity storage.CSIStorageCapacity
		rig.Must(t, runtime.DefaultUnstructuredConverter.FromUnstructured(find(t, manifest, "CSIStorageCapacity", "new-nodes-"+class).Object, &capacity))
		nodes := meta.FormatLabelSelector(capacity.NodeTopology)
		if capacity.StorageClassName != class || nodes != fmt.Sprintf("!%[1]s/node,%[1]s/serves=true", rig.Driver) {
			t.Error(class, "has", capacity.StorageClassName, "on", nodes)
		}
	}
}

func TestTheSidecarsRequestMoreMemoryUnlessTheUserHasChosenIt(t *testing.T) {
	t.Parallel()
	for value, wanted := range map[string]string{
		"resources.requests.cpu=20m": "160Mi", "resources.requests.memory=1Gi": "1Gi", "resources.limits.memory=100Mi": "80Mi", "resources=null": "0",
	} {
		_, pods := render(t, value)
		requests := map[string]string{}
		for _, container := range pods["controller"].Spec.Containers {
			requests[container.Name] = container.Resources.Requests.Memory().String()
		}
		if requests["provisioner"] != wanted || requests["control"] == "160Mi" {
			t.Error(value, "gives", requests)
		}
	}
}
