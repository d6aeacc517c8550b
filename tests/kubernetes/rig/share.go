package rig

import (
	"fmt"
	"slices"
	"strings"
)

// A Share is a volume for which every machine runs `holdfast share`, with a floating address.
type Share struct {
	Name, IP string
	cluster  *Cluster
	options  []string
}

// Share creates a volume, and shares it from all machines, also after they boot again.
func (c *Cluster) Share(name string, options ...string) *Share {
	Eventually(c.t, "create "+name, func() error { return c.Machines[0].Ask(nil, "volume", "create", name, "--size", "2GiB") })
	s, boot := &Share{Name: name, IP: c.Address(100), cluster: c, options: options}, c.Boot
	c.Boot = func(m *Machine) { boot(m); s.Start(m) }
	for _, m := range c.Machines {
		s.Start(m)
	}
	return s
}

// Start runs `holdfast share` on a machine.
func (s *Share) Start(m *Machine) {
	t := s.cluster.t
	Eventually(t, m.Name+" knows "+s.Name, func() error { return m.Ask(nil, "volume", "show", s.Name) })
	m.Spawn("share", m.Command(append([]string{Holdfast(t), "share", s.Name, "--data-dir", m.DataDir(),
		"--listen", s.IP + ":2049", "--interface", "eth0"}, s.options...)...))
}

// Holders are the running machines that have the share's address.
func (s *Share) Holders() []*Machine {
	return slices.DeleteFunc(slices.Clone(s.cluster.Machines), func(m *Machine) bool {
		if m.first == nil {
			return true
		}
		said, _ := Output(m.Command("ip", "-4", "address"))
		return !strings.Contains(said, " "+s.IP+"/")
	})
}

// Server waits until exactly one machine has the address, which is none of `except`.
func (s *Share) Server(except ...*Machine) (server *Machine) {
	s.cluster.t.Helper()
	Eventually(s.cluster.t, "one machine serves "+s.Name, func() error {
		holders := s.Holders()
		if len(holders) != 1 || slices.Contains(except, holders[0]) {
			return fmt.Errorf("%d machines have the address", len(holders))
		}
		server = holders[0]
		return nil
	})
	return server
}

// URL names a file of the share for the programs of libnfs.
func (s *Share) URL(file string) string {
	return fmt.Sprintf("nfs://%s/%s/%s?version=4", s.IP, s.Name, file)
}

// Tap adds a tap device to the cluster's network, and returns its name.
func (c *Cluster) Tap() string {
	name := c.bridge + "tap"
	Run(c.t, "ip", "tuntap", "add", name, "mode", "tap")
	Run(c.t, "ip", "link", "set", name, "master", c.bridge, "up")
	return name
}

// Network is the prefix of all addresses of the cluster.
func (c *Cluster) Network() string { return c.Address(0) + "/24" }
