package rig

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials/insecure"
)

// Files returns the capability of a file system that one node writes.
func Files(fs string, flags ...string) *csi.VolumeCapability {
	return &csi.VolumeCapability{
		AccessType: &csi.VolumeCapability_Mount{Mount: &csi.VolumeCapability_MountVolume{FsType: fs, MountFlags: flags}},
		AccessMode: &csi.VolumeCapability_AccessMode{Mode: csi.VolumeCapability_AccessMode_SINGLE_NODE_MULTI_WRITER},
	}
}

// Block returns the capability of a raw block device that one node writes.
func Block() *csi.VolumeCapability {
	return &csi.VolumeCapability{
		AccessType: &csi.VolumeCapability_Block{Block: &csi.VolumeCapability_BlockVolume{}},
		AccessMode: Files("").AccessMode,
	}
}

// A Volume holds the fields that Kubernetes would store in a PersistentVolume.
type Volume struct {
	Name, ID   string
	Context    map[string]string
	Capability *csi.VolumeCapability
	Secrets    map[string]string
}

// As returns a copy of the volume with another access mode.
func (v Volume) As(mode csi.VolumeCapability_AccessMode_Mode) *Volume {
	v.Capability = &csi.VolumeCapability{AccessType: v.Capability.AccessType, AccessMode: &csi.VolumeCapability_AccessMode{Mode: mode}}
	return &v
}

// Dial returns a gRPC connection whose calls wait until a server listens on the socket.
func Dial(socket string) (*grpc.ClientConn, error) {
	often := backoff.Config{BaseDelay: 50 * time.Millisecond, Multiplier: 1, MaxDelay: 50 * time.Millisecond}
	bounded := func(ctx context.Context, method string, request, reply any, conn *grpc.ClientConn, call grpc.UnaryInvoker, options ...grpc.CallOption) error {
		ctx, cancel := context.WithTimeout(ctx, Patience)
		defer cancel()
		return call(ctx, method, request, reply, conn, append(options, grpc.WaitForReady(true))...)
	}
	return grpc.NewClient("unix://"+socket, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: often, MinConnectTimeout: Patience}), grpc.WithUnaryInterceptor(bounded))
}

func (m *Machine) dial() {
	var err error
	m.driver, err = Dial(m.Socket())
	Must(m.cluster.t, err)
	m.Controller, m.Node = csi.NewControllerClient(m.driver), csi.NewNodeClient(m.driver)
	m.Groups, m.Metadata = csi.NewGroupControllerClient(m.driver), csi.NewSnapshotMetadataClient(m.driver)
}

// Create creates a volume through the first running machine.
func (c *Cluster) Create(name string, bytes int64, capability *csi.VolumeCapability, parameters map[string]string) *Volume {
	c.t.Helper()
	m := c.Machines[slices.IndexFunc(c.Machines, func(m *Machine) bool { return m.first != nil })]
	var made *csi.CreateVolumeResponse
	Eventually(c.t, "create "+name, func() (err error) {
		made, err = m.Controller.CreateVolume(c.t.Context(), &csi.CreateVolumeRequest{
			Name: name, CapacityRange: &csi.CapacityRange{RequiredBytes: bytes},
			VolumeCapabilities: []*csi.VolumeCapability{capability}, Parameters: parameters,
		})
		return err
	})
	return &Volume{Name: name, ID: made.Volume.VolumeId, Context: made.Volume.VolumeContext, Capability: capability}
}

// Staging is where the machine stages a volume.
func (m *Machine) Staging(v *Volume) string { return m.Dir + "/var/lib/kubelet/staged/" + v.Name }

// Target returns the path at which a volume is published for a pod.
func (m *Machine) Target(v *Volume, pod string) string {
	return m.Dir + "/var/lib/kubelet/pods/" + pod + "/" + v.Name
}

// Attach calls ControllerPublishVolume once for this machine.
func (m *Machine) Attach(ctx context.Context, v *Volume) (map[string]string, error) {
	answer, err := m.Controller.ControllerPublishVolume(ctx, &csi.ControllerPublishVolumeRequest{
		VolumeId: v.ID, NodeId: m.Name, VolumeCapability: v.Capability, VolumeContext: v.Context,
	})
	return answer.GetPublishContext(), err
}

// Detach calls ControllerUnpublishVolume once, to detach the volume from the given machine.
func (m *Machine) Detach(ctx context.Context, v *Volume, from *Machine) error {
	_, err := m.Controller.ControllerUnpublishVolume(ctx, &csi.ControllerUnpublishVolumeRequest{VolumeId: v.ID, NodeId: from.Name})
	return err
}

// Stage calls NodeStageVolume once.
func (m *Machine) Stage(ctx context.Context, v *Volume, attached map[string]string) error {
	if err := os.MkdirAll(m.Staging(v), 0o755); err != nil {
		return err
	}
	_, err := m.Node.NodeStageVolume(ctx, &csi.NodeStageVolumeRequest{
		VolumeId: v.ID, PublishContext: attached, StagingTargetPath: m.Staging(v), VolumeCapability: v.Capability, VolumeContext: v.Context,
		Secrets: v.Secrets,
	})
	if err == nil {
		m.staged.Store(v.ID, attached)
	}
	return err
}

// Unstage calls NodeUnstageVolume once.
func (m *Machine) Unstage(ctx context.Context, v *Volume) error {
	_, err := m.Node.NodeUnstageVolume(ctx, &csi.NodeUnstageVolumeRequest{VolumeId: v.ID, StagingTargetPath: m.Staging(v)})
	return err
}

// Publish calls NodePublishVolume once.
func (m *Machine) Publish(ctx context.Context, v *Volume, pod string, readOnly bool) error {
	if err := os.MkdirAll(filepath.Dir(m.Target(v, pod)), 0o755); err != nil {
		return err
	}
	known, _ := m.staged.Load(v.ID)
	attached, _ := known.(map[string]string)
	_, err := m.Node.NodePublishVolume(ctx, &csi.NodePublishVolumeRequest{
		VolumeId: v.ID, StagingTargetPath: m.Staging(v), TargetPath: m.Target(v, pod), VolumeCapability: v.Capability, VolumeContext: v.Context, Readonly: readOnly,
		PublishContext: attached,
	})
	return err
}

// Unpublish calls NodeUnpublishVolume once.
func (m *Machine) Unpublish(ctx context.Context, v *Volume, pod string) error {
	_, err := m.Node.NodeUnpublishVolume(ctx, &csi.NodeUnpublishVolumeRequest{VolumeId: v.ID, TargetPath: m.Target(v, pod)})
	return err
}

// Mount attaches, stages and publishes a volume, and returns the target path. It retries each call
// until it succeeds.
func (m *Machine) Mount(v *Volume) string {
	t := m.cluster.t
	t.Helper()
	var attached map[string]string
	Eventually(t, "attach "+v.Name, func() (err error) {
		attached, err = m.Attach(t.Context(), v)
		return err
	})
	Eventually(t, "stage "+v.Name, func() error { return m.Stage(t.Context(), v, attached) })
	Eventually(t, "publish "+v.Name, func() error { return m.Publish(t.Context(), v, "pod", false) })
	return m.Target(v, "pod")
}

// Hide unpublishes and unstages a volume, and leaves it attached.
func (m *Machine) Hide(v *Volume) {
	t := m.cluster.t
	t.Helper()
	Eventually(t, "unpublish "+v.Name, func() error { return m.Unpublish(t.Context(), v, "pod") })
	Eventually(t, "unstage "+v.Name, func() error { return m.Unstage(t.Context(), v) })
}

// Unmount unpublishes, unstages and detaches a volume.
func (m *Machine) Unmount(v *Volume) {
	t := m.cluster.t
	t.Helper()
	m.Hide(v)
	Eventually(t, "detach "+v.Name, func() error { return m.Detach(t.Context(), v, m) })
}
