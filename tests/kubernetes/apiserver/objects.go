package apiserver

import (
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"

	jsonpatch "gopkg.in/evanphx/json-patch.v4"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/rand"
	"k8s.io/apimachinery/pkg/util/strategicpatch"
	"k8s.io/apimachinery/pkg/util/yaml"
	"k8s.io/apiserver/pkg/endpoints/request"
	"k8s.io/client-go/kubernetes/scheme"

	"holdfast/tests/kubernetes/rig"
)

// Objects are those of a manifest.
func Objects(t testing.TB, manifest string) (all []*unstructured.Unstructured) {
	t.Helper()
	for documents := yaml.NewYAMLToJSONDecoder(strings.NewReader(manifest)); ; {
		object := &unstructured.Unstructured{}
		err := documents.Decode(&object.Object)
		if err == io.EOF {
			return all
		}
		rig.Must(t, err)
		if object.Object != nil {
			all = append(all, object)
		}
	}
}

func (s *Server) carryOut(asked *request.RequestInfo, r *http.Request, body []byte) (*unstructured.Unstructured, error) {
	path := strings.TrimSuffix(asked.Path, "/"+asked.Subresource)
	if asked.Verb == "create" {
		return s.create(path, body)
	}
	old, err := s.ask(http.MethodGet, path, nil)
	if err != nil {
		return nil, err
	}
	now := old.DeepCopy()
	switch asked.Verb {
	case "get":
		return old, nil
	case "list":
		return old, narrow(old, r)
	case "update":
		now, err = decode(body)
	case "patch":
		now, err = patch(old, types.PatchType(r.Header.Get("Content-Type")), body)
	case "delete":
		now.SetDeletionTimestamp(new(metav1.Now()))
		var options metav1.DeleteOptions
		// A pod waits for its kubelet, unless it is told not to.
		if json.Unmarshal(body, &options) == nil && asked.Resource == "pods" && options.GracePeriodSeconds == nil {
			return s.ask(http.MethodPut, path, now)
		}
	}
	if err != nil {
		return nil, err
	}
	if version := now.GetResourceVersion(); version != "" && version != old.GetResourceVersion() {
		return nil, apierrors.NewConflict(schema.GroupResource{}, asked.Name, errors.New("it has changed"))
	}
	if now.GetDeletionTimestamp() != nil && len(now.GetFinalizers()) == 0 {
		return s.ask(http.MethodDelete, path, nil)
	}
	now, err = s.ask(http.MethodPut, path, now)
	if err == nil && asked.Subresource == "scale" {
		now.SetGroupVersionKind(schema.GroupVersionKind{Group: "autoscaling", Version: "v1", Kind: "Scale"})
	}
	return now, err
}

func (s *Server) create(path string, body []byte) (*unstructured.Unstructured, error) {
	object, err := decode(body)
	if err != nil {
		return nil, err
	}
	if object.GetName() == "" {
		object.SetName(object.GetGenerateName() + rand.String(5))
	}
	if _, rest, found := strings.Cut(path, "/namespaces/"); found {
		object.SetNamespace(strings.Split(rest, "/")[0])
	}
	if _, err := s.ask(http.MethodGet, path+"/"+object.GetName(), nil); err == nil {
		return nil, apierrors.NewAlreadyExists(schema.GroupResource{}, object.GetName())
	}
	return s.ask(http.MethodPost, path, object)
}

// decode reads JSON or protocol buffers.
func decode(body []byte) (*unstructured.Unstructured, error) {
	typed, kind, err := scheme.Codecs.UniversalDeserializer().Decode(body, nil, nil)
	if err != nil {
		return nil, err
	}
	typed.GetObjectKind().SetGroupVersionKind(*kind)
	content, err := runtime.DefaultUnstructuredConverter.ToUnstructured(typed)
	return &unstructured.Unstructured{Object: content}, err
}

func patch(old *unstructured.Unstructured, kind types.PatchType, body []byte) (*unstructured.Unstructured, error) {
	text, err := old.MarshalJSON()
	if err != nil {
		return nil, err
	}
	switch kind {
	case types.MergePatchType:
		text, err = jsonpatch.MergePatch(text, body)
	case types.StrategicMergePatchType:
		typed, _ := scheme.Scheme.New(old.GroupVersionKind())
		text, err = strategicpatch.StrategicMergePatch(text, body, typed)
	default:
		var steps jsonpatch.Patch
		if steps, err = jsonpatch.DecodePatch(body); err == nil {
			text, err = steps.Apply(text)
		}
	}
	if err != nil {
		return nil, err
	}
	return decode(text)
}

// narrow leaves in a list what the request selects.
func narrow(list *unstructured.Unstructured, r *http.Request) error {
	byLabel, badLabel := labels.Parse(r.URL.Query().Get("labelSelector"))
	byField, badField := fields.ParseSelector(r.URL.Query().Get("fieldSelector"))
	if err := errors.Join(badLabel, badField); err != nil {
		return err
	}
	list.Object["items"] = slices.DeleteFunc(list.Object["items"].([]any), func(item any) bool {
		object := unstructured.Unstructured{Object: item.(map[string]any)}
		node, _, _ := unstructured.NestedString(object.Object, "spec", "nodeName")
		return !byLabel.Matches(labels.Set(object.GetLabels())) || !byField.Matches(fields.Set{"spec.nodeName": node})
	})
	return nil
}
