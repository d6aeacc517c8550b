package chart

import (
	"fmt"
	"regexp"
	"testing"
)

// Without the flag, the controller leaves the setting of an existing cluster alone.
func TestTheControllerGetsOnlyADeclaredTimeInTheTrash(t *testing.T) {
	t.Parallel()
	for value, wanted := range map[string]string{"": "", "7d": "--trash=7d", "none": "--trash=none"} {
		manifest, _ := render(t, "trash="+value)
		controller := fmt.Sprint(find(t, manifest, "Deployment", "holdfast-controller").Object)
		if found := regexp.MustCompile(`--trash=\w*`).FindString(controller); found != wanted {
			t.Errorf("trash=%s: the controller gets %q, not %q", value, found, wanted)
		}
	}
}
