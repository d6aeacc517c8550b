package chart

import (
	"fmt"
	"regexp"
	"strings"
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

// The driver reads a claim only if the provisioner names it.
func TestTheDriverReadsClaimsAndAClassTurnsTheTrashOff(t *testing.T) {
	t.Parallel()
	manifest, _ := render(t, "storageClasses.holdfast.parameters.trash=false")
	controller := fmt.Sprint(find(t, manifest, "Deployment", "holdfast-controller").Object)
	class := fmt.Sprint(find(t, manifest, "StorageClass", "holdfast").Object)
	for _, part := range []string{"name:CSI_CLAIMS value:true", "--default-fstype=ext4 --extra-create-metadata", "trash:false"} {
		if !strings.Contains(controller+class, part) {
			t.Errorf("the chart lacks %q", part)
		}
	}
}
