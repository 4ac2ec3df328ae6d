package main

import (
	"encoding/json"
	"fmt"
	"os"
	"reflect"
	"slices"

	jsonpatch "gopkg.in/evanphx/json-patch.v4"
	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"
)

// checkPatch checks that the patch for kubeadm turns the pod that kubeadm writes into ours.
func checkPatch(path string, ours *corev1.Pod) error {
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	if text, err = yaml.YAMLToJSONStrict(text); err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	patch, err := jsonpatch.DecodePatch(text)
	if err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	theirs := ours.DeepCopy()
	theirs.Spec.Containers[0].Image = "registry.k8s.io/etcd:3.7.0-0"
	theirs.Spec.Containers[0].Command[0] = "etcd"
	isOwnFlag := func(argument string) bool { return argument == "--auto-repair" }
	theirs.Spec.Containers[0].Command = slices.DeleteFunc(theirs.Spec.Containers[0].Command, isOwnFlag)
	before, err := json.Marshal(theirs)
	if err != nil {
		return err
	}
	after, err := patch.Apply(before)
	if err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	patched := &corev1.Pod{}
	if err := json.Unmarshal(after, patched); err != nil {
		return err
	}
	if !reflect.DeepEqual(patched, ours) {
		return fmt.Errorf("%s does not lead to the pod beside it: %s", path, after)
	}
	return nil
}
