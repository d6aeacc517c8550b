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

// A Machine has a network, processes and devices of its own. What it mounts below Dir, the test sees too.
type Machine struct {
	Name, IP, Dir string
	// Processes are those that were started last, by name.
	Processes map[string]*Process
	// These are the services of its driver.
	Controller csi.ControllerClient
	Groups     csi.GroupControllerClient
	Metadata   csi.SnapshotMetadataClient
	Node       csi.NodeClient

	cluster *Cluster
	link    string
	// first holds its namespaces; nil while it is off.
	first  *Process
	driver *grpc.ClientConn
	// staged has the publish context of each volume that was.
	staged sync.Map
}

// NetNS is the path of its network namespace.
func (m *Machine) NetNS() string { return fmt.Sprintf("/proc/%d/ns/net", m.first.Pid) }

// DataDir is that of its node.
func (m *Machine) DataDir() string { return m.Dir + "/var/lib/holdfast/node" }

// Socket is that of its driver.
func (m *Machine) Socket() string { return m.Dir + "/var/lib/kubelet/plugins/" + Driver + "/csi.sock" }

// Command is a program on the machine.
func (m *Machine) Command(words ...string) *exec.Cmd {
	return exec.Command("nsenter", append([]string{"-t", strconv.Itoa(m.first.Pid), "-n", "-m"}, words...)...)
}

// Spawn starts a Command of the machine in the background.
func (m *Machine) Spawn(name string, command *exec.Cmd) *Process {
	m.Processes[name] = spawn(m.cluster.t, m.Dir+"/"+name+".log", command)
	return m.Processes[name]
}

// Ask runs a command of holdfast against the machine's node, and reads its answer.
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

// PowerOn starts the machine, and what its cluster runs on each.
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

// Plug connects it to the network, or takes it off: nothing tells the others.
func (m *Machine) Plug(in bool) {
	Run(m.cluster.t, "ip", "link", "set", m.link, map[bool]string{true: "up", false: "down"}[in])
}

// PowerCut ends all in its network at once. What file systems on its volumes have not written is lost.
func (m *Machine) PowerCut() {
	if m.first == nil {
		return
	}
	t := m.cluster.t
	Run(t, "ip", "link", "delete", m.link)
	// Open, so that no later namespace gets its number.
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

// forget takes from the kernel, which all machines share, what was this one's.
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
