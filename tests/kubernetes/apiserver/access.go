package apiserver

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"net"
	"path"
	"slices"
	"testing"
	"time"

	rbac "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apiserver/pkg/endpoints/request"

	"holdfast/tests/kubernetes/rig"
)

func certified(t testing.TB, ip string) *tls.Config {
	public, private, err := ed25519.GenerateKey(nil)
	rig.Must(t, err)
	own := &x509.Certificate{
		Subject: pkix.Name{CommonName: "mock"}, IPAddresses: []net.IP{net.ParseIP(ip)},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(24 * time.Hour),
	}
	signed, err := x509.CreateCertificate(rand.Reader, own, own, public, private)
	rig.Must(t, err)
	return &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{signed}, PrivateKey: private}}}
}

// A grant is a rule that holds for an account in a namespace, or in all.
type grant struct {
	rbac.PolicyRule
	account, namespace string
}

// Authorize puts the roles and bindings into force that there are now.
func (s *Server) Authorize() {
	ctx, roles := context.Background(), s.RbacV1()
	add := func(subjects []rbac.Subject, namespace string, rules []rbac.PolicyRule) {
		for _, subject := range subjects {
			for _, rule := range rules {
				s.grants = append(s.grants, grant{rule, subject.Name, namespace})
			}
		}
	}
	wide, err := roles.ClusterRoleBindings().List(ctx, metav1.ListOptions{})
	rig.Must(s.t, err)
	for _, binding := range wide.Items {
		role, err := roles.ClusterRoles().Get(ctx, binding.RoleRef.Name, metav1.GetOptions{})
		rig.Must(s.t, err)
		add(binding.Subjects, "", role.Rules)
	}
	narrow, err := roles.RoleBindings("").List(ctx, metav1.ListOptions{})
	rig.Must(s.t, err)
	for _, binding := range narrow.Items {
		role, err := roles.Roles(binding.Namespace).Get(ctx, binding.RoleRef.Name, metav1.GetOptions{})
		rig.Must(s.t, err)
		add(binding.Subjects, binding.Namespace, role.Rules)
	}
}

// allows knows no wildcards: everything is to be granted by name.
func (s *Server) allows(account string, asked *request.RequestInfo) bool {
	return slices.ContainsFunc(s.grants, func(g grant) bool {
		return g.account == account && (g.namespace == "" || g.namespace == asked.Namespace) &&
			slices.Contains(g.APIGroups, asked.APIGroup) && slices.Contains(g.Verbs, asked.Verb) &&
			slices.Contains(g.Resources, path.Join(asked.Resource, asked.Subresource)) &&
			(len(g.ResourceNames) == 0 || slices.Contains(g.ResourceNames, asked.Name))
	})
}
