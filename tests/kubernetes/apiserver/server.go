// Package apiserver is mockkubeapiserver, which keeps objects and tells watches of them, behind what it lacks and
// clients rely on: TLS, roles, conflicts, patches, finalizers and selectors. It can be made to misbehave.
package apiserver

import (
	"bytes"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/apiserver/pkg/endpoints/request"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/clientcmd"
	"k8s.io/client-go/tools/clientcmd/api"
	"k8s.io/klog/v2"
	"sigs.k8s.io/kubebuilder-declarative-pattern/mockkubeapiserver"

	"holdfast/tests/kubernetes/rig"
)

const admin = "admin"

// A Server is one cluster's. Its Clientset may do everything, and meets no faults.
type Server struct {
	*kubernetes.Clientset
	// Down refuses everything. Conflicts is how many of the next changes of nodes meet somebody else's.
	Down      atomic.Bool
	Conflicts atomic.Int32
	// Deaf has watches say nothing.
	Deaf atomic.Bool

	t      testing.TB
	http   *httptest.Server
	lock   sync.Mutex
	mock   *mockkubeapiserver.MockKubeAPIServer
	breaks chan struct{}
	grants []grant
}

// Start serves at an address until the test ends. The test fails when an account asks for more than its roles give it.
func Start(t testing.TB, ip string) *Server {
	klog.SetLogger(klog.New(nil))
	mock, err := mockkubeapiserver.NewMockKubeAPIServer("")
	rig.Must(t, err)
	mock.RegisterType(schema.GroupVersionKind{Group: "storage.k8s.io", Version: "v1", Kind: "VolumeAttributesClass"}, "volumeattributesclasses", meta.RESTScopeRoot)
	listener, err := net.Listen("tcp", ip+":0")
	rig.Must(t, err)
	s := &Server{t: t, mock: mock, breaks: make(chan struct{})}
	s.http = &httptest.Server{Listener: listener, Config: &http.Server{Handler: s, ErrorLog: log.New(io.Discard, "", 0)}}
	s.http.TLS = certified(t, ip)
	s.http.StartTLS()
	t.Cleanup(func() { _ = s.http.Config.Close() })
	config, err := clientcmd.NewDefaultClientConfig(s.Config("default", admin), nil).ClientConfig()
	rig.Must(t, err)
	config.QPS = -1
	s.Clientset = kubernetes.NewForConfigOrDie(config)
	return s
}

// Config is that of a service account, whose name is its token.
func (s *Server) Config(namespace, account string) api.Config {
	authority := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.http.Certificate().Raw})
	return api.Config{
		Clusters:       map[string]*api.Cluster{"mock": {Server: s.http.URL, CertificateAuthorityData: authority}},
		AuthInfos:      map[string]*api.AuthInfo{"mock": {Token: account}},
		Contexts:       map[string]*api.Context{"mock": {Cluster: "mock", AuthInfo: "mock", Namespace: namespace}},
		CurrentContext: "mock",
	}
}

// Add creates the objects of a manifest.
func (s *Server) Add(format string, values ...any) {
	s.t.Helper()
	s.lock.Lock()
	defer s.lock.Unlock()
	for _, object := range Objects(s.t, fmt.Sprintf(format, values...)) {
		rig.Must(s.t, s.mock.AddObject(object))
	}
}

func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "application/json")
	answer, err := s.serve(w, r)
	if err != nil {
		refused, ok := errors.AsType[*apierrors.StatusError](err)
		if !ok {
			refused = apierrors.NewInternalError(err)
		}
		status := refused.ErrStatus
		status.Kind, status.APIVersion = "Status", "v1"
		w.WriteHeader(int(status.Code))
		_ = json.NewEncoder(w).Encode(status)
	} else if answer != nil {
		_ = json.NewEncoder(w).Encode(answer.Object)
	}
}

func (s *Server) serve(w http.ResponseWriter, r *http.Request) (*unstructured.Unstructured, error) {
	paths := request.RequestInfoFactory{APIPrefixes: sets.NewString("api", "apis"), GrouplessAPIPrefixes: sets.NewString("api")}
	asked, err := paths.NewRequestInfo(r)
	if err != nil {
		return nil, err
	}
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return nil, err
	}
	account := strings.TrimPrefix(r.Header.Get("Authorization"), "Bearer ")
	if account != admin && s.Down.Load() {
		return nil, apierrors.NewServiceUnavailable("down")
	}
	if account != admin && asked.IsResourceRequest && !s.allows(account, asked) {
		s.t.Errorf("%s may not %s %s", account, asked.Verb, asked.Path)
		return nil, apierrors.NewForbidden(schema.GroupResource{}, asked.Name, errors.New("no role"))
	}
	if asked.Verb == "watch" {
		return nil, s.watch(w, r)
	}
	s.lock.Lock()
	defer s.lock.Unlock()
	if account != admin && asked.Resource == "nodes" && r.Method != http.MethodGet && s.Conflicts.Add(-1) >= 0 {
		s.interfere(asked.Path)
	}
	return s.carryOut(asked, r, body)
}

// ask is one request to the mock. The lock is held.
func (s *Server) ask(method, path string, object *unstructured.Unstructured) (*unstructured.Unstructured, error) {
	body, err := json.Marshal(object)
	if err != nil {
		return nil, err
	}
	heard := httptest.NewRecorder()
	s.mock.ServeHTTP(heard, httptest.NewRequest(method, path, bytes.NewReader(body)))
	if heard.Code != http.StatusOK {
		return nil, apierrors.NewGenericServerResponse(heard.Code, method, schema.GroupResource{}, path, "", 0, false)
	}
	answer := &unstructured.Unstructured{}
	return answer, json.Unmarshal(heard.Body.Bytes(), &answer.Object)
}

// interfere gives a node a taint of somebody else's.
func (s *Server) interfere(path string) {
	node, err := s.ask(http.MethodGet, path, nil)
	if err == nil {
		taints, _, _ := unstructured.NestedSlice(node.Object, "spec", "taints")
		other := map[string]any{"key": "other-" + node.GetResourceVersion(), "effect": "PreferNoSchedule"}
		_ = unstructured.SetNestedSlice(node.Object, append(taints, other), "spec", "taints")
		_, err = s.ask(http.MethodPut, path, node)
	}
	if err != nil {
		s.t.Error(err)
	}
}
