// Package controlplane pins the newest Kubernetes release, its end-to-end suite and kwok.
package controlplane

// The import keeps the modules of the suite in go.mod.
import _ "k8s.io/kubernetes/test/e2e"
