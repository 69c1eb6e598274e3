package quorate

import (
	"context"
	"encoding/json"
	"maps"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
)

// KV is etcd's key-value interface with two shortcuts.
type KV struct{ clientv3.KV }

func newKV(conn grpc.ClientConnInterface) KV {
	return KV{clientv3.NewKVFromKVClient(pb.NewKVClient(conn), nil)}
}

// GetJSON decodes a key's value as json.Unmarshal does. A missing key matches rpctypes.ErrKeyNotFound.
func (kv KV) GetJSON(ctx context.Context, key string, into any) error {
	response, err := kv.Get(ctx, key)
	if err != nil {
		return err
	}
	if len(response.Kvs) == 0 {
		err = rpctypes.ErrKeyNotFound
	} else if err = json.Unmarshal(response.Kvs[0].Value, into); err == nil {
		return nil
	}
	failure := notApplied(ErrOther, "key %q: %v", key, err)
	failure.cause = err
	return failure
}

// PutAll writes several keys atomically.
func (kv KV) PutAll(ctx context.Context, values map[string]string) error {
	var puts []clientv3.Op
	for _, key := range slices.Sorted(maps.Keys(values)) {
		puts = append(puts, clientv3.OpPut(key, values[key]))
	}
	_, err := kv.Txn(ctx).Then(puts...).Commit()
	return err
}
