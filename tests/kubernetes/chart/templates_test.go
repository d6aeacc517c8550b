// Package chart tests what the templates of the chart render, and the image.
package chart

import (
	"cmp"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	core "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"

	"holdfast/tests/kubernetes/rig"
)

const (
	deploy    = "../../../deploy"
	namespace = "holdfast-system"
	openShift = "--api-versions=security.openshift.io/v1"
)

func TestMain(m *testing.M) { rig.Main(m) }

// helm takes each of the values as KEY=VALUE, or as a flag if it starts with a dash.
func helm(verb string, values ...string) (string, error) {
	args := append(strings.Fields(verb), deploy+"/chart", "--namespace", namespace, "--kube-version", "1.30.0", "--set=image.repository=holdfast")
	for _, value := range values {
		if !strings.HasPrefix(value, "-") {
			value = "--set=" + value
		}
		args = append(args, value)
	}
	return rig.Output(exec.Command("helm", args...))
}

// render gives the manifest, and its pods by component.
func render(t *testing.T, values ...string) (string, map[string]core.PodTemplateSpec) {
	manifest, err := helm("template", values...)
	rig.Must(t, err)
	pods := map[string]core.PodTemplateSpec{}
	for _, object := range objects(t, manifest) {
		if template, found, _ := unstructured.NestedMap(object.Object, "spec", "template"); found {
			var pod core.PodTemplateSpec
			rig.Must(t, runtime.DefaultUnstructuredConverter.FromUnstructured(template, &pod))
			pods[pod.Labels["app.kubernetes.io/component"]] = pod
		}
	}
	return manifest, pods
}

func TestChartAndExamplesFitTheSchemas(t *testing.T) {
	t.Parallel()
	files, _ := filepath.Glob(deploy + "/examples/*.yaml")
	variants := [][]string{
		nil,
		{"node.devices={/dev/nvme*}", "node.settings.io_timeout_ms=3000000", "node.shards=4", "node.diskParts=2", "image.pullSecrets={a}", "image.tag=7", "tolerations[0].operator=Exists",
			"networkPolicy.defaultDeny=true", "networkPolicy.apiFrom[0].podSelector.matchLabels.a=b", "storageClasses.two.parameters.replicas=2", "storageClasses.bare.default=true"},
		{"node.nvme=true", "devices.kind=nvme", "node.ioUring=false", "node.standby=false", "devices.restartPods=false", "guard.enabled=false", "networkPolicy.enabled=false", "controller.lostNodes=leave", "controller.forgetAfter=never", "storageClasses.holdfast=null"},
		{"node.selector.a=b", "node.pools.fast.tags={ssd}", "node.replicationSubnet=10.10.0.0/16", "compute=null"},
		{"node.selector.a=b", "compute.restricted=true", "node.podAnnotations=null"},
		// `helm upgrade --reuse-values` of a released chart lacks the newer values.
		{"tokenSecret=mine", "secure=null", "devices.trimEvery=null", "shares=null", "encryption=null", "seLinuxType=null", "node.podLabels=null", "node.podAnnotations=null", "node.env=null", "controller.forgetAfter=null", "controller.lostNodes=out-of-service"},
	}
	for _, platform := range []string{"k0s", "k3s", "microk8s", "talos", "openshift", "backups", "encryption", "vault"} {
		variants = append(variants, []string{"--values=" + deploy + "/values/" + platform + ".yaml"})
	}
	for _, values := range variants {
		_, err := helm("lint --strict", values...)
		rig.Must(t, err)
		manifest, _ := render(t, append(values, openShift)...)
		files = append(files, t.TempDir()+"/chart.yaml")
		rig.Must(t, os.WriteFile(files[len(files)-1], []byte(manifest), 0o644))
	}
	for _, version := range []string{"1.30", "1.34"} {
		rig.Run(t, append([]string{"kubernetes-validate", "--strict", "-k", version}, files...)...)
	}
}

func TestTheMapCacheIsSetOnlyOnRequest(t *testing.T) {
	t.Parallel()
	wanted := core.EnvVar{Name: "HOLDFAST_MAP_CACHE_MIB", Value: "2048"}
	if manifest, _ := render(t); strings.Contains(manifest, wanted.Name) {
		t.Error("the chart overrides the node's default")
	}
	if _, pods := render(t, "node.mapCacheMiB=2048"); !slices.Contains(pods["node"].Spec.Containers[0].Env, wanted) {
		t.Error("the node does not get the value")
	}
	if _, err := helm("template", "node.mapCacheMiB=-1"); err == nil {
		t.Error("the schema accepts a negative size")
	}
}

// GitOps tools render without a cluster and apply every difference, so no token may be rendered.
func TestSecurityDoesNotDependOnRendering(t *testing.T) {
	t.Parallel()
	installed, pods := render(t)
	if upgraded, _ := render(t, "--is-upgrade"); upgraded != installed {
		t.Error("an upgrade renders other objects than an installation")
	}
	for _, object := range objects(t, installed) {
		if kind := object.GetKind(); (kind == "Secret" || kind == "ConfigMap") && len(object.Object) != 3 {
			t.Error("Helm would overwrite the contents of", object.GetName())
		}
	}
	secures := func(pod core.PodTemplateSpec) bool {
		return slices.ContainsFunc(pod.Spec.InitContainers, func(it core.Container) bool { return slices.Contains(it.Args, "--secure") })
	}
	if !secures(pods["node"]) {
		t.Error("a new cluster is not secure")
	}
	for _, value := range []string{"secure=false", "tokenSecret=mine"} {
		if _, pods := render(t, value); secures(pods["node"]) {
			t.Error(value, "secures a new cluster")
		}
	}
}

// Argo CD skips the uninstall hook when it prunes.
func TestArgoCDAsksBeforeItRemovesWhatVolumesNeed(t *testing.T) {
	t.Parallel()
	manifest, _ := render(t)
	for name, kind := range map[string]string{
		"holdfast-node": "DaemonSet", "holdfast-devices": "DaemonSet", "holdfast-driver": "DaemonSet", "holdfast-controller": "Deployment", rig.Driver: "CSIDriver",
	} {
		if options := find(t, manifest, kind, name).GetAnnotations()["argocd.argoproj.io/sync-options"]; options != "Prune=confirm,Delete=confirm" {
			t.Errorf("%s has the sync options %q", name, options)
		}
	}
}

func TestPodsPassSELinuxGKEAndOpenShift(t *testing.T) {
	t.Parallel()
	manifest, pods := render(t, openShift)
	var classes, accounts []string
	for _, object := range objects(t, manifest) {
		switch object.GetName() {
		case "holdfast-critical-pods":
			var quota core.ResourceQuota
			rig.Must(t, runtime.DefaultUnstructuredConverter.FromUnstructured(object.Object, &quota))
			classes = quota.Spec.ScopeSelector.MatchExpressions[0].Values
		case "holdfast-privileged":
			for _, subject := range object.Object["subjects"].([]any) {
				accounts = append(accounts, subject.(map[string]any)["name"].(string))
			}
		}
	}
	for name, pod := range pods {
		if class := pod.Spec.PriorityClassName; class != "" && !slices.Contains(classes, class) {
			t.Error("no quota covers", class)
		}
		if !slices.Contains(accounts, cmp.Or(pod.Spec.ServiceAccountName, "default")) {
			t.Error("OpenShift would refuse", name)
		}
		usesHost := slices.ContainsFunc(pod.Spec.Volumes, func(it core.Volume) bool { return it.HostPath != nil })
		for _, container := range append(pod.Spec.InitContainers, pod.Spec.Containers...) {
			may := container.SecurityContext
			if unconfined := may.Privileged != nil || may.SELinuxOptions != nil && may.SELinuxOptions.Type == "spc_t"; unconfined != usesHost {
				t.Error(container.Name, "has the SELinux options", may.SELinuxOptions)
			}
		}
	}
	if plain, _ := render(t); strings.Contains(plain, "openshift:scc") {
		t.Error("the chart binds OpenShift's role on other clusters")
	}
}

func TestWrongValuesAreRefusedByName(t *testing.T) {
	t.Parallel()
	for value, name := range map[string]string{
		"image.repository=": "image.repository", "node.device={/dev/a}": "device", "node.dir=/": "dir", "controller.lostNodes=all": "lostNodes",
		"storageClasses.a.parameters.encryption=yes": "encryption", "node.settings.form=alone": "form",
		"backupTargets.a.key=text": "key", "storageClasses.a.parameters.backupSchedules=daily": "backupSchedules",
	} {
		if _, err := helm("template", value); err == nil || strings.Count(err.Error(), name) < 2 {
			t.Errorf("%s: %v", value, err)
		}
	}
}

func TestValuesFromAFileKeepTheirDigits(t *testing.T) {
	t.Parallel()
	file := t.TempDir() + "/values.yaml"
	rig.Must(t, os.WriteFile(file, []byte(`{enabled: true, image: {tag: 20261231}, controller: {forgetAfter: 1d},
  storageClasses: {holdfast: {parameters: {maxIops: 1000000}}}}`), 0o644))
	manifest, _ := render(t, "--values="+file)
	for _, text := range []string{"holdfast:20261231", "holdfast-share:20261231", `"maxIops":"1000000"`, "--forget-after=1d"} {
		if !strings.Contains(manifest, text) {
			t.Error("the manifest lacks", text)
		}
	}
}

func TestNoBudgetIsLeftWithoutTheGuards(t *testing.T) {
	t.Parallel()
	if manifest, _ := render(t, "guard.enabled=false"); strings.Contains(manifest, "kind: PodDisruptionBudget") {
		t.Error("a budget would block the drain of a cluster's only machine")
	}
}

// An installation that has never pushed the servers' image must still become ready.
func TestShareServersStartOnlyOnLabelledNodes(t *testing.T) {
	t.Parallel()
	_, pods := render(t, "image.tag=7")
	pod := pods["shares"].Spec
	required := pod.Affinity.NodeAffinity.RequiredDuringSchedulingIgnoredDuringExecution.NodeSelectorTerms[0].MatchExpressions[0]
	if required.Key != rig.Driver+"/shares" || pod.Containers[0].Image != "holdfast-share:7" {
		t.Error(required, pod.Containers[0].Image)
	}
	if manifest, _ := render(t, "shares.enabled=false"); strings.Contains(manifest, "--shares") || strings.Contains(manifest, "endpointslices") {
		t.Error("disabled shares leave flags or permissions behind")
	}
}

func TestDefaultsAreSafe(t *testing.T) {
	t.Parallel()
	manifest, pods := render(t)
	var rights []string
	for name, pod := range pods {
		for _, container := range append(pod.Spec.InitContainers, pod.Spec.Containers...) {
			if may := container.SecurityContext; may.Privileged != nil {
				rights = append(rights, container.Name+":privileged")
			} else if may.Capabilities.Drop[0] != "ALL" || *may.AllowPrivilegeEscalation || !*may.ReadOnlyRootFilesystem || may.SeccompProfile == nil {
				t.Error(container.Name, "is not confined")
			} else {
				for _, capability := range may.Capabilities.Add {
					rights = append(rights, container.Name+":"+string(capability))
				}
			}
			if container.Resources.Requests.Memory().IsZero() || container.Resources.Limits != nil {
				t.Error(container.Name, "has resources", container.Resources)
			}
			if probe := container.LivenessProbe; probe != nil && (name == "devices" || probe.PeriodSeconds*probe.FailureThreshold < 120) {
				t.Error(container.Name, "may be killed for being busy")
			}
		}
		stays := slices.ContainsFunc(pod.Spec.Tolerations, func(it core.Toleration) bool { return it.Key == core.TaintNodeOutOfService })
		if stays != (name == "node" || name == "driver" || name == "devices" || name == "shares") || stays != (pod.Spec.PriorityClassName == "system-node-critical") {
			t.Error(name, "has", pod.Spec.Tolerations, pod.Spec.PriorityClassName)
		}
	}
	if slices.Sort(rights); strings.Join(rights, " ") != "devices:privileged driver:privileged node:IPC_LOCK node:SYS_RESOURCE shares:privileged" {
		t.Error(rights)
	}
	for what, wanted := range map[string]any{
		"DaemonSet holdfast-devices spec updateStrategy rollingUpdate maxSurge": "100%",
		"DaemonSet holdfast-node spec updateStrategy rollingUpdate maxSurge":    1.0,
		"PodDisruptionBudget holdfast-guard spec unhealthyPodEvictionPolicy":    "IfHealthyBudget",
		"Job holdfast-uninstall metadata annotations helm.sh/hook":              "pre-delete",
		"NetworkPolicy holdfast-node metadata namespace":                        namespace,
	} {
		path := strings.Fields(what)
		if !slices.ContainsFunc(objects(t, manifest), func(it *unstructured.Unstructured) bool {
			value, _, _ := unstructured.NestedFieldNoCopy(it.Object, path[2:]...)
			return it.GetKind() == path[0] && it.GetName() == path[1] && value == wanted
		}) {
			t.Error(what, "is not", wanted)
		}
	}
	if version := strings.Fields(rig.Run(t, rig.Holdfast(t), "--version"))[1]; pods["node"].Spec.Containers[0].Image != "holdfast:"+version {
		t.Error("the chart's appVersion is not", version)
	}
}

func TestEveryNodeMayProtectItsMemory(t *testing.T) {
	t.Parallel()
	for _, restricted := range []string{"true", "false"} {
		for value, wanted := range map[string]bool{"true": true, "null": true, "false": false} {
			_, pods := render(t, "node.selector.a=b", "compute.restricted="+restricted, "node.protectMemory="+value)
			for _, name := range []string{"node", "compute"} {
				if added := pods[name].Spec.Containers[0].SecurityContext.Capabilities.Add; slices.Contains(added, "SYS_RESOURCE") != wanted {
					t.Error(name, "has", added, "with", restricted, value)
				}
			}
		}
	}
}
