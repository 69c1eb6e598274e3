package conformance

import (
	"bytes"
	"encoding/json"
	"os"
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/storage/datadir"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
)

// asEtcdDataDir returns a directory that holds the log of a stopped member in etcd's format.
func asEtcdDataDir(t *testing.T, dataDir string) string {
	if wal.Exist(datadir.ToWALDir(dataDir)) {
		return dataDir
	}
	export := exec.Command(program("export_log"), dataDir)
	export.Stderr = os.Stderr
	lines, err := export.Output()
	require.NoError(t, err)

	var entries []*raftpb.Entry
	for line := range bytes.Lines(lines) {
		var exported struct {
			Index, Term uint64
			Request     json.RawMessage
		}
		var request etcdserverpb.InternalRaftRequest
		require.NoError(t, json.Unmarshal(line, &exported))
		require.NoError(t, protojson.Unmarshal(exported.Request, &request))
		data, err := proto.Marshal(&request)
		require.NoError(t, err)
		entries = append(entries, &raftpb.Entry{Index: &exported.Index, Term: &exported.Term, Data: data})
	}
	require.NotEmpty(t, entries)

	converted := t.TempDir()
	log, err := wal.Create(zap.NewNop(), datadir.ToWALDir(converted), nil)
	require.NoError(t, err)
	last := entries[len(entries)-1]
	require.NoError(t, log.Save(&raftpb.HardState{Term: last.Term, Commit: last.Index}, entries))
	require.NoError(t, log.Close())
	return converted
}
