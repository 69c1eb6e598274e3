// Quorate's request headers from etcd's own client for Go:
//
//	go run . http://127.0.0.1:2379
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"slices"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
)

// with sends headers with every call that is made in this context.
func with(ctx context.Context, pairs ...string) context.Context {
	return metadata.AppendToOutgoingContext(ctx, pairs...)
}

// told keeps what the members say besides their answers.
var told metadata.MD

// seen is the newest session token. A lagging member may return an older one.
var seen string

// position orders the tokens of one cluster. A token is CLUSTER.INCARNATION.INDEX.
func position(token string) []uint64 {
	var cluster, incarnation, index uint64
	if _, err := fmt.Sscanf(token, "%x.%d.%d", &cluster, &incarnation, &index); err != nil {
		return nil
	}
	return []uint64{incarnation, index}
}

func listen(ctx context.Context, method string, request, answer any, conn *grpc.ClientConn, call grpc.UnaryInvoker, options ...grpc.CallOption) error {
	err := call(ctx, method, request, answer, conn, append(options, grpc.Trailer(&told))...)
	if token := header("quorate-session"); slices.Compare(position(token), position(seen)) > 0 {
		seen = token
	}
	return err
}

func header(name string) string { return strings.Join(told.Get(name), "") }

func main() {
	client, err := clientv3.New(clientv3.Config{
		Endpoints:   strings.Split(os.Args[1], ","),
		DialOptions: []grpc.DialOption{grpc.WithChainUnaryInterceptor(listen)},
	})
	check(err)
	defer client.Close()
	ctx := context.Background()

	// A write that every replica has before it is acknowledged.
	_, err = client.Put(with(ctx, "quorate-ack", "ALL"), "orders/1", "paid")
	check(err)
	fmt.Println("acknowledged by", header("quorate-acked"))
	_, err = client.Put(with(ctx, "quorate-ack", "SOME"), "orders/1", "lost")
	fmt.Println("refused:", err)

	// A read that holds this write, whichever member answers it.
	read, err := client.Get(with(ctx, "quorate-session", seen), "orders/1", clientv3.WithSerializable())
	check(err)
	fmt.Println("read", string(read.Kvs[0].Value))

	// A write that is made once, however often it is sent.
	lease, err := client.Grant(ctx, 60)
	check(err)
	once := with(ctx, "quorate-request-id", fmt.Sprintf("%x.1", int64(lease.ID)))
	first, err := client.Put(once, "orders/2", "paid")
	check(err)
	again, err := client.Put(once, "orders/2", "paid")
	check(err)
	fmt.Println("made once:", first.Header.Revision == again.Header.Revision)

	// A write that needs the lock. The fence is the lock's key, the cluster's incarnation, and the revision that made the
	// key.
	session, err := concurrency.NewSession(client, concurrency.WithTTL(30))
	check(err)
	lock := concurrency.NewMutex(session, "inventory/lock")
	check(lock.Lock(ctx))
	key, err := client.Get(ctx, lock.Key())
	check(err)
	if len(key.Kvs) == 0 {
		log.Fatal("the lock is not held")
	}
	incarnation := strings.Split(seen, ".")[1]
	fenced := with(ctx, "quorate-fence", fmt.Sprintf("%s@%s.%d", lock.Key(), incarnation, key.Kvs[0].CreateRevision))
	_, err = client.Put(fenced, "inventory/stock", "41")
	check(err)
	fmt.Println("written while the lock was held")
	check(lock.Unlock(ctx))
	_, err = client.Put(fenced, "inventory/stock", "40")
	fmt.Println("refused:", err)
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
