// Command manifests checks the files in packaging/kubernetes as Kubernetes, cert-manager and Prometheus read them: an unknown field
// is an error. It also checks what they would accept although it cannot work, such as a probe of a port that has no such name.
//
// It prints, as JSON, how kubeadm's member is started and which metrics the alerts need, so that a test can start the member
// and look for the metrics. A second argument names a file with what Helm has rendered.
package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"

	certmanager "github.com/cert-manager/cert-manager/pkg/apis/certmanager/v1"
	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	policyv1 "k8s.io/api/policy/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/apimachinery/pkg/util/yaml"
	"k8s.io/client-go/kubernetes/scheme"
)

// start is how a manifest starts a member.
type start struct {
	Command []string `json:"command"`
}

// facts are what the test needs to know about the files.
type facts struct {
	StaticPod start    `json:"static_pod"`
	DNSNames  []string `json:"dns_names"`
	Metrics   []string `json:"metrics"`
}

func main() {
	if len(os.Args) != 2 && len(os.Args) != 3 {
		fmt.Fprintln(os.Stderr, "usage: manifests FOLDER [RENDERED]")
		os.Exit(2)
	}
	facts, err := check(os.Args[1])
	if err == nil && len(os.Args) == 3 {
		facts.DNSNames, err = checkChart(os.Args[2])
	}
	if err == nil {
		err = json.NewEncoder(os.Stdout).Encode(facts)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func check(folder string) (facts, error) {
	pods, err := decode(filepath.Join(folder, "kubeadm/etcd.yaml"))
	if err != nil {
		return facts{}, err
	}
	var result facts
	if result.Metrics, err = checkAlerts(filepath.Join(folder, "alerts.yaml")); err != nil {
		return facts{}, err
	}
	pod := only[*corev1.Pod](pods)
	if err := checkPatch(filepath.Join(folder, "kubeadm/etcd+json.yaml"), pod); err != nil {
		return facts{}, err
	}
	if result.StaticPod, err = checkPod(&pod.Spec); err != nil {
		return facts{}, fmt.Errorf("static pod: %w", err)
	}
	return result, nil
}

// checkChart checks the objects that Helm has rendered, and returns the names in the members' certificate.
func checkChart(path string) ([]string, error) {
	if err := certmanager.AddToScheme(scheme.Scheme); err != nil {
		return nil, err
	}
	objects, err := decode(path)
	if err != nil {
		return nil, err
	}
	set := only[*appsv1.StatefulSet](objects)
	if err := checkSelectors(objects, set); err != nil {
		return nil, err
	}
	for _, claim := range set.Spec.VolumeClaimTemplates {
		volume := corev1.Volume{Name: claim.Name}
		set.Spec.Template.Spec.Volumes = append(set.Spec.Template.Spec.Volumes, volume)
	}
	if _, err := checkPod(&set.Spec.Template.Spec); err != nil {
		return nil, fmt.Errorf("stateful set: %w", err)
	}
	return memberNames(objects, &set.Spec.Template.Spec)
}

// decode reads all objects of a file. Unknown and repeated fields are errors.
func decode(path string) ([]runtime.Object, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	decoder := serializer.NewCodecFactory(scheme.Scheme, serializer.EnableStrict).UniversalDeserializer()
	documents := yaml.NewDocumentDecoder(file)
	defer documents.Close()
	var objects []runtime.Object
	buffer := make([]byte, 1<<20)
	for {
		length, err := documents.Read(buffer)
		if errors.Is(err, io.EOF) {
			return objects, nil
		}
		if err != nil {
			return nil, fmt.Errorf("%s: %w", path, err)
		}
		object, _, err := decoder.Decode(buffer[:length], nil, nil)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", path, err)
		}
		objects = append(objects, object)
	}
}

// all returns the objects of one type.
func all[Type runtime.Object](objects []runtime.Object) []Type {
	var found []Type
	for _, object := range objects {
		if typed, is := object.(Type); is {
			found = append(found, typed)
		}
	}
	return found
}

// only returns the single object of a type.
func only[Type runtime.Object](objects []runtime.Object) Type {
	found := all[Type](objects)
	if len(found) != 1 {
		panic(fmt.Sprintf("%d objects of the type %T", len(found), *new(Type)))
	}
	return found[0]
}

// checkPod checks references inside a pod, and returns how its container is started.
func checkPod(pod *corev1.PodSpec) (start, error) {
	container := &pod.Containers[0]
	for _, mount := range container.VolumeMounts {
		isVolume := func(volume corev1.Volume) bool { return volume.Name == mount.Name }
		if !slices.ContainsFunc(pod.Volumes, isVolume) {
			return start{}, fmt.Errorf("no volume %s", mount.Name)
		}
	}
	for _, probe := range []*corev1.Probe{container.StartupProbe, container.LivenessProbe, container.ReadinessProbe} {
		isProbed := func(port corev1.ContainerPort) bool { return port.Name == probe.HTTPGet.Port.StrVal }
		if !slices.ContainsFunc(container.Ports, isProbed) {
			return start{}, fmt.Errorf("no port %s for a probe", &probe.HTTPGet.Port)
		}
	}
	return start{Command: slices.Concat(container.Command, container.Args)}, nil
}

// checkSelectors checks that services and the disruption budget select the pods of the set.
func checkSelectors(objects []runtime.Object, set *appsv1.StatefulSet) error {
	selectors := map[string]map[string]string{"StatefulSet": set.Spec.Selector.MatchLabels}
	budget := only[*policyv1.PodDisruptionBudget](objects)
	selectors["PodDisruptionBudget"] = budget.Spec.Selector.MatchLabels
	services := all[*corev1.Service](objects)
	for _, service := range services {
		selectors["Service "+service.Name] = service.Spec.Selector
	}
	for what, selector := range selectors {
		for label, value := range selector {
			if set.Spec.Template.Labels[label] != value {
				return fmt.Errorf("%s does not select the members", what)
			}
		}
	}
	isHeadless := func(service *corev1.Service) bool {
		return service.Name == set.Spec.ServiceName && service.Spec.ClusterIP == corev1.ClusterIPNone
	}
	if !slices.ContainsFunc(services, isHeadless) {
		return fmt.Errorf("no headless service %s", set.Spec.ServiceName)
	}
	return nil
}

// memberNames returns the names in the certificate that the members use.
func memberNames(objects []runtime.Object, pod *corev1.PodSpec) ([]string, error) {
	for _, certificate := range all[*certmanager.Certificate](objects) {
		isUsed := func(volume corev1.Volume) bool {
			return volume.Secret != nil && volume.Secret.SecretName == certificate.Spec.SecretName
		}
		if slices.ContainsFunc(pod.Volumes, isUsed) {
			return certificate.Spec.DNSNames, nil
		}
	}
	return nil, errors.New("no certificate for the members")
}
