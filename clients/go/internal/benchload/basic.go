package main

import (
	"context"
	"fmt"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// puts lets each worker overwrite its own key.
func puts(store clientv3.KV, workers int, value string) (load workload) {
	for n := range workers {
		key := fmt.Sprint("load/", n)
		load.workers = append(load.workers, func(ctx context.Context) error {
			_, err := store.Put(ctx, key, value)
			return err
		})
	}
	return load
}

// gets lets each worker read its own key linearizably.
func gets(ctx context.Context, store clientv3.KV, workers int, value string) (load workload, err error) {
	for n := range workers {
		key := fmt.Sprint("load/", n)
		load.workers = append(load.workers, func(ctx context.Context) error {
			response, err := store.Get(ctx, key)
			if err == nil && len(response.Kvs) != 1 {
				return fmt.Errorf("%s does not exist", key)
			}
			return err
		})
	}
	_, err = puts(store, workers, value).run(ctx, 0)
	return load, err
}
