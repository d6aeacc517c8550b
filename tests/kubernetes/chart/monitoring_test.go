package chart

import (
	"os"
	"reflect"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/util/yaml"

	"holdfast/tests/kubernetes/rig"
)

// monitored renders the chart with all monitoring objects, and returns its objects by "KIND NAME".
func monitored(t *testing.T, values ...string) map[string]map[string]any {
	enabled := []string{"monitoring.serviceMonitor.enabled=true", "monitoring.prometheusRule.enabled=true", "monitoring.dashboard.enabled=true"}
	manifest, _ := render(t, append(enabled, values...)...)
	all := map[string]map[string]any{}
	for _, object := range objects(t, manifest) {
		all[object.GetKind()+" "+object.GetName()] = object.Object
	}
	return all
}

func field(object any, path string) any {
	value, _, _ := unstructured.NestedFieldNoCopy(object.(map[string]any), strings.Fields(path)...)
	return value
}

func TestMonitoringIsOffByDefault(t *testing.T) {
	t.Parallel()
	// `helm upgrade --reuse-values` of a released chart lacks these values.
	for _, values := range [][]string{nil, {"monitoring=null"}} {
		if manifest, _ := render(t, values...); strings.Contains(manifest, "monitoring") || strings.Contains(manifest, "grafana") {
			t.Error(values, "renders monitoring objects")
		}
	}
}

func TestMonitoringScrapesTheSecureAndThePlainCluster(t *testing.T) {
	t.Parallel()
	for values, secret := range map[string]any{
		"secure=true":                                     "holdfast-managed-tokens",
		"secure=false tokenSecret=mine":                   "mine",
		"secure=false monitoring.serviceMonitor.tls=true": "holdfast-managed-tokens",
		"secure=false":                                    nil,
		"monitoring.serviceMonitor.tls=false":             nil,
	} {
		all := monitored(t, strings.Fields(values)...)
		monitor, service := all["ServiceMonitor holdfast-metrics"], all["Service holdfast-api"]
		endpoint := field(monitor, "spec endpoints").([]any)[0]
		if field(endpoint, "authorization credentials name") != secret || field(endpoint, "tlsConfig ca secret name") != secret ||
			(field(endpoint, "scheme") == "https") != (secret != nil) {
			t.Error(values, "scrapes with", endpoint)
		}
		if !reflect.DeepEqual(field(monitor, "spec selector matchLabels"), field(service, "metadata labels")) ||
			field(endpoint, "port") != field(field(service, "spec ports").([]any)[0], "name") {
			t.Error("the ServiceMonitor does not select the API's port")
		}
		peers := field(field(all["NetworkPolicy holdfast-node"], "spec ingress").([]any)[1], "from").([]any)
		if field(peers[len(peers)-1], "podSelector matchLabels app.kubernetes.io/name") != "prometheus" {
			t.Error("the NetworkPolicy admits only", peers)
		}
	}
}

func TestMonitoringShipsTheFilesOfTheHosts(t *testing.T) {
	t.Parallel()
	text, err := os.ReadFile(deploy + "/chart/files/alerts.yaml")
	rig.Must(t, err)
	var rules map[string]any
	rig.Must(t, yaml.Unmarshal(text, &rules))
	dashboard, err := os.ReadFile(deploy + "/chart/files/dashboard.json")
	rig.Must(t, err)
	all := monitored(t)
	if !reflect.DeepEqual(field(all["PrometheusRule holdfast-alerts"], "spec"), any(rules)) {
		t.Error("the PrometheusRule differs from alerts.yaml")
	}
	configMap := all["ConfigMap holdfast-dashboard"]
	if field(configMap, "data holdfast.json") != string(dashboard) || field(configMap, "metadata labels grafana_dashboard") != "1" {
		t.Error("Grafana would not find dashboard.json")
	}

	const prefix = "monitoring.prometheusRule."
	rule := monitored(t, prefix+"runbookUrl=https://wiki.example/r", prefix+"disabled={HoldfastScrapeFailing}", prefix+"labels.release=mine")["PrometheusRule holdfast-alerts"]
	first := field(field(rule, "spec groups").([]any)[0], "rules").([]any)[0]
	if field(first, "annotations runbook_url") != "https://wiki.example/r#holdfastnodedown" || field(rule, "metadata labels release") != "mine" {
		t.Error("the values are ignored:", first, field(rule, "metadata"))
	}
}
