// This module is only built from its parent directory, whose go.mod provides the dependencies.
module go.etcd.io/etcd/server/v3

go 1.27.3
