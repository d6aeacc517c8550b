package chart

import (
	"slices"
	"strings"
	"testing"

	core "k8s.io/api/core/v1"
)

func TestOnlyNodesGetTheKeySourcesAndStartWithoutThem(t *testing.T) {
	t.Parallel()
	const url, file = "https://vault.example:8200/v1/transit/keys/a", "file:/keys/wrapping/keys"
	const secret, vault = "encryption.secret=mine", "encryption.vault.url=" + url + ",encryption.vault.tokenSecret=mine"
	for wanted, values := range map[string][]string{
		file:                        {secret},
		file + ",env:OLD":           {secret, "node.settings.wrapping_key=env:OLD"},
		"vault:" + url:              {vault, "encryption.vault.caSecret=mine"},
		"vault:" + url + "," + file: {secret, vault},
		file + ",vault:" + url:      {secret, vault, "encryption.primary=secret"},
	} {
		_, pods := render(t, values...)
		node := pods["node"].Spec.Containers[0]
		var sources []string
		for _, variable := range node.Env {
			if variable.Name == "HOLDFAST_WRAPPING_KEY" {
				sources = append(sources, variable.Value)
			}
			covers := func(it core.VolumeMount) bool { return strings.Contains(variable.Value, it.MountPath+"/") }
			if (strings.HasPrefix(variable.Value, "/keys/") || strings.Contains(variable.Value, file)) && !slices.ContainsFunc(node.VolumeMounts, covers) {
				t.Error(values, "do not mount the file of", variable.Name)
			}
		}
		if !slices.Equal(sources, []string{wanted}) {
			t.Error(values, "give the sources", sources)
		}
		for name, pod := range pods {
			for _, volume := range pod.Spec.Volumes {
				if it := volume.Secret; it != nil && it.SecretName == "mine" && (name != "node" || !*it.Optional) {
					t.Error(name, "needs the Secret")
				}
			}
		}
	}
	for _, values := range []string{"encryption.vault.url=" + url, vault + ",encryption.vault.tokenFile=/a", secret + ",node.env[0].name=HOLDFAST_WRAPPING_KEY"} {
		if _, err := helm("template", values); err == nil {
			t.Error("the chart accepts", values)
		}
	}
}

func TestVaultsAgentGetsDefaultsThatAnnotationsOverride(t *testing.T) {
	t.Parallel()
	const given = `--set-string=node.podAnnotations.vault\.hashicorp\.com/agent-`
	for value, wanted := range map[string][2]string{
		"node.selector.a=x":              {"0", "false"},
		given + "run-as-group=7":         {"7", "false"},
		given + "pre-populate-only=true": {"0", ""},
		"encryption.vault.url=":          {"", ""},
	} {
		_, pods := render(t, "--values="+deploy+"/values/vault.yaml", value)
		for name, pod := range pods {
			found := [2]string{pod.Annotations["vault.hashicorp.com/agent-run-as-group"], pod.Annotations["vault.hashicorp.com/agent-pre-populate"]}
			if (name == "node" || name == "compute") && found != wanted {
				t.Error(value, "gives", name, found)
			}
		}
	}
}
