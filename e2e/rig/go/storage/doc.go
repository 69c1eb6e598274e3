// Package storage pins the tests of kube-apiserver's storage layer and watch cache, which are built from this module.
// They embed etcd, so go.mod replaces etcd's server with one that starts a process.
package storage

// The imports keep the modules of the tests in go.mod.
import (
	_ "k8s.io/apiserver/pkg/storage/cacher/delegator"
	_ "k8s.io/apiserver/pkg/storage/etcd3"
	_ "k8s.io/apiserver/pkg/storage/etcd3/testserver"
)
