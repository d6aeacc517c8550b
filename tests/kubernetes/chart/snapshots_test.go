package chart

import (
	"slices"
	"strings"
	"testing"

	core "k8s.io/api/core/v1"
)

func TestSnapshotsFollowTheClustersCRDs(t *testing.T) {
	t.Parallel()
	const single, group = "--api-versions=snapshot.storage.k8s.io/v1", "--api-versions=groupsnapshot.storage.k8s.io/v1"
	for _, variant := range []struct {
		values         []string
		single, groups bool
	}{
		{nil, false, false},
		{[]string{single}, true, false},
		{[]string{single, group}, true, true},
		{[]string{single, group, "snapshots.groups=false"}, true, false},
		{[]string{single, group, "snapshots.enabled=false"}, false, false},
		{[]string{"snapshots.enabled=true", "snapshots.groups=true"}, true, true},
		// `helm upgrade --reuse-values` of a released chart lacks these values.
		{[]string{single, group, "snapshots=null", "sidecars.snapshotter=null"}, false, false},
	} {
		manifest, pods := render(t, variant.values...)
		containers := pods["controller"].Spec.Containers
		sidecar := slices.IndexFunc(containers, func(it core.Container) bool { return it.Name == "snapshotter" })
		found := map[string]bool{}
		for _, object := range objects(t, manifest) {
			found[object.GetKind()] = true
		}
		singles := []bool{found["VolumeSnapshotClass"], strings.Contains(manifest, "[volumesnapshotcontents]"), sidecar >= 0}
		groups := []bool{found["VolumeGroupSnapshotClass"], strings.Contains(manifest, "[volumegroupsnapshotcontents]"),
			sidecar >= 0 && !slices.Contains(containers[sidecar].Args, "--feature-gates=CSIVolumeGroupSnapshot=false")}
		if slices.Contains(singles, !variant.single) || slices.Contains(groups, !variant.groups) {
			t.Errorf("%v: class, role and sidecar are %v for snapshots and %v for groups", variant.values, singles, groups)
		}
	}
}
