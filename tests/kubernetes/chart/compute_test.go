package chart

import (
	"maps"
	"slices"
	"strings"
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

func TestRestrictedMachinesGetNoSecret(t *testing.T) {
	t.Parallel()
	values := []string{"node.selector.a=x", "encryption.secret=keys", "node.env[0].name=VAULT_TOKEN", "node.env[0].value=x"}
	hasSecret := func(pod core.PodTemplateSpec) bool {
		isSecret := func(it core.EnvVar) bool {
			return it.Name == "VAULT_TOKEN" || it.ValueFrom != nil && it.ValueFrom.SecretKeyRef != nil
		}
		return pod.Spec.ServiceAccountName == "holdfast-node" ||
			slices.ContainsFunc(pod.Spec.Volumes, func(it core.Volume) bool { return it.Secret != nil }) ||
			slices.ContainsFunc(pod.Spec.Containers, func(it core.Container) bool { return slices.ContainsFunc(it.Env, isSecret) })
	}
	if _, pods := render(t, values...); !hasSecret(pods["compute"]) {
		t.Error("a rendering that cannot see the cluster would convert its compute nodes")
	}
	_, pods := render(t, append(values, "compute.restricted=true")...)
	for name, pod := range pods {
		if hasSecret(pod) && (pod.Spec.Affinity == nil || admits(pod, map[string]string{"csi.holdfast.internal/shares": "true"})) {
			t.Error(name, "brings a secret to a restricted machine")
		}
	}
	if !slices.Contains(pods["compute"].Spec.Containers[0].Args, "--role=restricted") {
		t.Error("the compute nodes are not restricted")
	}
}

func TestRestrictedPodsInheritNoAnnotationThatAsksForCredentials(t *testing.T) {
	t.Parallel()
	_, pods := render(t, "--values="+deploy+"/values/vault.yaml", "node.selector.a=x", "compute.restricted=true", "node.podAnnotations.own=x",
		`node.podAnnotations.iam\.amazonaws\.com/role=backups`, `node.podAnnotations.k8s\.v1\.cni\.cncf\.io/networks=storage`)
	wanted := []string{"csi.holdfast.internal/feature-level", "k8s.v1.cni.cncf.io/networks", "kubectl.kubernetes.io/default-container", "own"}
	if found := slices.Sorted(maps.Keys(pods["compute"].Annotations)); !slices.Equal(found, wanted) {
		t.Error("restricted pods have the annotations", found)
	}
}

func TestTheMutatingPolicyHasTheNewestVersionThatTheClusterServes(t *testing.T) {
	t.Parallel()
	const group, kind = "admissionregistration.k8s.io/", "MutatingAdmissionPolicy"
	values := []string{"node.selector.a=x", "compute.restricted=true"}
	if manifest, _ := render(t, values...); strings.Contains(manifest, kind) {
		t.Error("a cluster without that API would refuse the chart")
	}
	for _, version := range []string{"v1beta1", "v1"} {
		values = append(values, "--api-versions="+group+version+"/"+kind)
		manifest, _ := render(t, values...)
		if found := find(t, manifest, kind, "holdfast-kubelets").GetAPIVersion(); found != group+version {
			t.Error("the policy has the version", found, "instead of", version)
		}
	}
}
