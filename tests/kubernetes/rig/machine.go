package rig

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"
)

// A Machine has its own network namespace, processes and devices. Its mounts below Dir are also
// visible to the test.
type Machine struct {
	Name, IP, Dir string
	// Processes holds the most recently started process of each name.
	Processes map[string]*Process
	// These are the gRPC clients for the machine's CSI driver.
	Controller csi.ControllerClient
	Groups     csi.GroupControllerClient
	Metadata   csi.SnapshotMetadataClient
	Node       csi.NodeClient

	cluster *Cluster
	link    string
	// first is the init process that keeps the namespaces alive. It is nil while the machine is
	// off.
	first  *Process
	driver *grpc.ClientConn
	// staged maps the id of each staged volume to its publish context.
	staged sync.Map
}

// NetNS is the path of its network namespace.
func (m *Machine) NetNS() string { return fmt.Sprintf("/proc/%d/ns/net", m.first.Pid) }

// DataDir returns the data directory of the machine's node.
func (m *Machine) DataDir() string { return m.Dir + "/var/lib/holdfast/node" }

// Socket returns the path of the CSI driver's socket.
func (m *Machine) Socket() string { return m.Dir + "/var/lib/kubelet/plugins/" + Driver + "/csi.sock" }

// Command builds a command that runs in the machine's namespaces.
func (m *Machine) Command(words ...string) *exec.Cmd {
	return exec.Command("nsenter", append([]string{"-t", strconv.Itoa(m.first.Pid), "-n", "-m"}, words...)...)
}

// Spawn starts a Command of the machine in the background.
func (m *Machine) Spawn(name string, command *exec.Cmd) *Process {
	m.Processes[name] = spawn(m.cluster.t, m.Dir+"/"+name+".log", command)
	return m.Processes[name]
}

// Ask runs a holdfast command against the machine's node, and decodes its JSON output into answer.
func (m *Machine) Ask(answer any, words ...string) error {
	said, err := Output(exec.Command(Holdfast(m.cluster.t), append(words, "--data-dir", m.DataDir(), "-o", "json")...))
	if err != nil || answer == nil {
		return err
	}
	return json.Unmarshal([]byte(said), answer)
}

// Post sends JSON to the API of the machine's node, for an operation that has no command.
func (m *Machine) Post(path string, body []byte) error {
	dial := func(context.Context, string, string) (net.Conn, error) {
		return net.Dial("unix", m.DataDir()+"/api.sock")
	}
	client := http.Client{Transport: &http.Transport{DialContext: dial}}
	answer, err := client.Post("http://localhost"+path, "application/json", bytes.NewReader(body))
	if err != nil {
		return err
	}
	defer answer.Body.Close()
	return Unless(answer.StatusCode == http.StatusOK, answer.Status)
}

// PowerOn creates the machine's namespaces and calls the cluster's Boot function.
func (m *Machine) PowerOn() {
	t := m.cluster.t
	const script = `mkdir -p "$1/run" "$1/dev" /run/holdfast /dev/holdfast &&
		mount --bind "$1/run" /run/holdfast && mount --bind "$1/dev" /dev/holdfast &&
		ip link set lo up && touch "$1/run/up" && exec sleep infinity`
	Must(t, os.MkdirAll(m.Dir, 0o755))
	m.first = m.Spawn("init", exec.Command("unshare", "-n", "-m", "--propagation", "unchanged", "sh", "-c", script, "sh", m.Dir))
	Eventually(t, m.Name+" starts", func() error { return os.Remove(m.Dir + "/run/up") })
	Run(t, "ip", "link", "add", m.link, "master", m.cluster.bridge, "type", "veth", "peer", "name", "eth0", "netns", strconv.Itoa(m.first.Pid))
	_, err := Output(m.Command("sh", "-c", "ip address add "+m.IP+"/24 dev eth0 && ip link set eth0 up"))
	Must(t, err)
	m.Plug(true)
	m.dial()
	m.cluster.Boot(m)
}

// Plug connects or disconnects the machine's network link, without notifying its peers.
func (m *Machine) Plug(in bool) {
	Run(m.cluster.t, "ip", "link", "set", m.link, map[bool]string{true: "up", false: "down"}[in])
}

// PowerCut kills every process in the machine's network namespace. File systems on its volumes lose
// their unflushed data.
func (m *Machine) PowerCut() {
	if m.first == nil {
		return
	}
	t := m.cluster.t
	Run(t, "ip", "link", "delete", m.link)
	// Keep the namespace open, so that its inode number is not reused during the search.
	held, err := os.Open(m.NetNS())
	Must(t, err)
	defer held.Close()
	ours, err := os.Readlink(m.NetNS())
	Must(t, err)
	Eventually(t, "the processes of "+m.Name+" end", func() (left error) {
		all, _ := filepath.Glob("/proc/[0-9]*/ns/net")
		for _, path := range all {
			if its, _ := os.Readlink(path); its == ours {
				_ = syscall.Kill(pidOf(path), syscall.SIGKILL)
				left = errors.New(path)
			}
		}
		return left
	})
	m.first = nil
	_ = m.driver.Close()
	m.forget()
}

// forget removes this machine's mounts and devices from the kernel, which all machines share.
func (m *Machine) forget() {
	t := m.cluster.t
	for _, dir := range slices.Backward(strings.Fields(Run(t, "findmnt", "-rno", "TARGET"))) {
		if strings.HasPrefix(dir, m.Dir+"/") {
			_ = syscall.Unmount(dir, syscall.MNT_DETACH)
		}
	}
	names, _ := filepath.Glob(m.Dir + "/dev/*")
	for _, name := range names {
		if device, err := os.Readlink(name); err == nil {
			_ = exec.Command("losetup", "-d", device).Run()
		}
	}
	Must(t, errors.Join(os.RemoveAll(m.Dir+"/run"), os.RemoveAll(m.Dir+"/dev")))
}
