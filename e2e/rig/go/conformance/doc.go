// Package conformance runs third-party suites and programs against the server that -bin-dir provides under the name
// etcd. The tests use fixed ports; `cargo xtask conformance` gives each one a network namespace.
package conformance

// Pins the dependencies of etcd's tests/common, which is built from this module.
import _ "go.etcd.io/etcd/tests/v3/common"
