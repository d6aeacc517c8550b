package chart

import (
	"slices"
	"testing"

	core "k8s.io/api/core/v1"
)

func admits(pod core.PodTemplateSpec, labels map[string]string) bool {
	fails := func(it core.NodeSelectorRequirement) bool {
		value, has := labels[it.Key]
		has = has && (it.Values == nil || slices.Contains(it.Values, value))
		return has != (it.Operator == core.NodeSelectorOpIn || it.Operator == core.NodeSelectorOpExists)
	}
	terms := pod.Spec.Affinity.NodeAffinity.RequiredDuringSchedulingIgnoredDuringExecution.NodeSelectorTerms
	return slices.ContainsFunc(terms, func(it core.NodeSelectorTerm) bool { return !slices.ContainsFunc(it.MatchExpressions, fails) })
}

func TestEachMachineRunsEitherAStorageNodeOrAComputeNode(t *testing.T) {
	t.Parallel()
	_, pods := render(t, "node.selector.a=x", "node.selector.b=y", "node.pools.fast.devices={/dev/nvme*}")
	for stores, machines := range map[bool][]map[string]string{
		true:  {{"a": "x", "b": "y"}, {"csi.holdfast.internal/storage": "true"}},
		false: {{}, {"a": "x"}, {"a": "z", "b": "y"}},
	} {
		for _, labels := range machines {
			labels["csi.holdfast.internal/shares"] = "true"
			for _, name := range []string{"node", "controller", "guard", "shares", "compute"} {
				if admits(pods[name], labels) != (stores != (name == "compute")) {
					t.Error(name, "is misplaced on", labels)
				}
			}
		}
	}
	for name, wanted := range map[string]bool{"node": true, "compute": false} {
		if (pods[name].Spec.Containers[0].SecurityContext.Privileged != nil) != wanted {
			t.Error(name, "has the wrong privileges")
		}
	}
}
