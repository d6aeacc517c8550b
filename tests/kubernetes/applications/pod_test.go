package applications

import (
	"crypto/rand"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	core "k8s.io/api/core/v1"

	"holdfast/tests/kubernetes/rig"
)

const namespace = "test"

// password is the value of every secret.
var password = rand.Text()

// A pod is the containers of an example on a machine, run as a kubelet would.
type pod struct {
	*podman
	spec    *core.PodSpec
	machine *rig.Machine
	// dirs are its volumes, by name.
	dirs map[string]string
}

// newPod mounts the example's volumes on a machine.
func newPod(runtime *podman, e *example, volumes []*rig.Volume, m *rig.Machine) *pod {
	p := &pod{runtime, &e.Spec.Template.Spec, m, map[string]string{}}
	for _, v := range volumes {
		p.dirs[v.Name] = m.Mount(v)
		p.share(p.dirs[v.Name])
	}
	for _, v := range p.spec.Volumes {
		dir := filepath.Join(p.Dir, m.Name, v.Name)
		p.dirs[v.Name] = dir
		p.share(dir)
		if v.ConfigMap != nil {
			for name, text := range e.config.Data {
				rig.Must(p.t, os.WriteFile(dir+"/"+name, []byte(text), 0o644))
			}
		}
	}
	for _, s := range p.spec.SecurityContext.Sysctls {
		_, err := rig.Output(m.Command("sysctl", s.Name+"="+s.Value))
		rig.Must(p.t, err)
	}
	return p
}

// share makes a directory one of the pod's fsGroup.
func (p *pod) share(dir string) {
	rig.Must(p.t, os.MkdirAll(dir, 0o755))
	rig.Must(p.t, os.Chown(dir, -1, int(*p.spec.SecurityContext.FSGroup)))
	rig.Must(p.t, os.Chmod(dir, 0o775|os.ModeSetgid))
}

// start runs the init containers, then the others, and returns when these are ready.
func (p *pod) start() {
	for _, c := range p.spec.InitContainers {
		p.container(c, "--rm")
	}
	for _, c := range p.spec.Containers {
		p.container(c, "--detach")
	}
	for _, c := range p.spec.Containers {
		rig.Eventually(p.t, c.Name+" has started", func() error { return p.probe(c, c.StartupProbe) })
		rig.Eventually(p.t, c.Name+" is ready", func() error { return p.probe(c, c.ReadinessProbe) })
	}
}

// kill sends SIGKILL to its containers, and removes them.
func (p *pod) kill() {
	var names []string
	for _, c := range p.spec.Containers {
		names = append(names, p.name(c))
	}
	p.Do(append([]string{"kill", "--signal", "KILL"}, names...)...)
	p.Do(append([]string{"rm", "--force"}, names...)...)
}

func (p *pod) name(c core.Container) string { return p.machine.Name + "-" + c.Name }

func (p *pod) container(c core.Container, how string) {
	user, group := p.spec.SecurityContext.RunAsUser, p.spec.SecurityContext.RunAsGroup
	if own := c.SecurityContext; own.RunAsUser != nil {
		user, group = own.RunAsUser, own.RunAsGroup
	}
	flags := []string{
		how, "--network", "ns:" + p.machine.NetNS(), "--memory", fmt.Sprint(c.Resources.Limits.Memory().Value()),
		"--user", fmt.Sprint(*user, ":", *group), "--group-add", fmt.Sprint(*p.spec.SecurityContext.FSGroup),
	}
	for _, mount := range c.VolumeMounts {
		source := filepath.Join(p.dirs[mount.Name], mount.SubPath)
		if _, err := os.Stat(source); os.IsNotExist(err) {
			p.share(source)
		}
		flags = append(flags, "--volume", source+":"+mount.MountPath)
	}
	if c.Command == nil {
		c.Command = []string{"entrypoint"}
	}
	command := slices.Concat(c.Command, c.Args)
	for _, variable := range c.Env {
		value := p.value(variable)
		flags = append(flags, "--env", variable.Name+"="+value)
		for i := range command {
			command[i] = strings.ReplaceAll(command[i], "$("+variable.Name+")", value)
		}
	}
	p.run(p.name(c), flags, command)
}

func (p *pod) value(variable core.EnvVar) string {
	switch from := variable.ValueFrom; {
	case from == nil:
		return variable.Value
	case from.SecretKeyRef != nil:
		return password
	case from.FieldRef != nil && from.FieldRef.FieldPath == "metadata.namespace":
		return namespace
	}
	p.t.Fatalf("%s comes from a source that this test does not know", variable.Name)
	return ""
}

func (p *pod) probe(c core.Container, probe *core.Probe) error {
	timeout := time.Duration(probe.TimeoutSeconds) * time.Second
	switch {
	case probe.Exec != nil:
		_, err := rig.Output(p.Command(append([]string{"exec", p.name(c), "timeout", fmt.Sprint(probe.TimeoutSeconds)}, probe.Exec.Command...)...))
		return err
	case probe.TCPSocket != nil:
		connection, err := net.DialTimeout("tcp", net.JoinHostPort(p.machine.IP, probe.TCPSocket.Port.String()), timeout)
		if err != nil {
			return err
		}
		return connection.Close()
	}
	client := http.Client{Timeout: timeout, Transport: &http.Transport{DisableKeepAlives: true}}
	answer, err := client.Get("http://" + net.JoinHostPort(p.machine.IP, probe.HTTPGet.Port.String()) + probe.HTTPGet.Path)
	if err != nil {
		return err
	}
	defer answer.Body.Close()
	if answer.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", probe.HTTPGet.Path, answer.Status)
	}
	return nil
}
