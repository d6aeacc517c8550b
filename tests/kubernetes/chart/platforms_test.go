package chart

import (
	"strings"
	"testing"
)

// Other platforms may lack the host paths, and their driver would then not start.
func TestOnlyOpenShiftGetsLabelledMountsAndRestrictedEndpoints(t *testing.T) {
	t.Parallel()
	plain, _ := render(t)
	detected, _ := render(t, openShift)
	for _, text := range []string{"endpointslices/restricted", "seLinuxMount: true", "mountPath: /etc/selinux", "mountPath: /sys/fs/selinux"} {
		if strings.Contains(plain, text) || !strings.Contains(detected, text) {
			t.Error("OpenShift, and no other platform, should get", text)
		}
	}
}
