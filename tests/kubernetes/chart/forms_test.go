package chart

import (
	"strings"
	"testing"
)

// The schema lets the program's forms through, and refuses mistakes before they stop a pod.
func TestTheSchemaTakesTheFormsOfTheProgram(t *testing.T) {
	t.Parallel()
	const class = "storageClasses.holdfast.parameters."
	for _, it := range []struct{ key, good, bad string }{
		{"trash", "7 days", "53w"},
		{"trash", "366d", "367d"},
		{"devices.trimEvery", "1.5w", "1M"},
		{"controller.goneAfter", "1m 30s", "1.5s"},
		{"controller.forgetAfter", "24h0m0s", "0s"},
		{class + "maxBandwidth", "100 MiB/s", "1Gbit"},
		{class + "burstSeconds", "1 Min", "soon"},
		{class + "blockSize", "4Ki", "4k"},
		{class + "protectionRetention", "7D", "1M"},
		{class + "snapshotSchedules", "a = 1h / 2", "a=1h/2 b=1d/3"},
	} {
		if manifest, _ := render(t, it.key+"="+it.good); !strings.Contains(manifest, it.good) {
			t.Errorf("%s: the manifest lacks %q", it.key, it.good)
		}
		if _, err := helm("template", it.key+"="+it.bad); err == nil {
			t.Errorf("%s: the schema accepts %q", it.key, it.bad)
		}
	}
}
