// Sells items with etcd's own client and lock, in three goroutines, until none are left: inventory SECRET_DIR SELLER.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// sell sells one item, and returns the size of the stock before the sale.
func sell(client *clientv3.Client, seller string) (int, error) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	// Callers that share a session share its lock, so each acquisition needs its own.
	session, err := concurrency.NewSession(client, concurrency.WithTTL(2), concurrency.WithContext(ctx))
	if err != nil {
		return 0, err
	}
	defer session.Close()
	lock := concurrency.NewMutex(session, "inventory/lock")
	if err := lock.Lock(ctx); err != nil {
		return 0, err
	}
	stock, err := client.Get(ctx, "inventory/stock")
	if err != nil || len(stock.Kvs) == 0 {
		return 0, err
	}
	left, err := strconv.Atoi(string(stock.Kvs[0].Value))
	if err != nil || left == 0 {
		return 0, err
	}
	fmt.Println("selling", left)
	time.Sleep(20 * time.Millisecond) // The payment.
	sale, err := client.Txn(ctx).If(lock.IsOwner()).Then(
		clientv3.OpPut("inventory/stock", fmt.Sprint(left-1)),
		clientv3.OpPut(fmt.Sprint("inventory/sales/", left), seller),
	).Commit()
	if err == nil && !sale.Succeeded {
		err = fmt.Errorf("the lock was lost, so item %d was not sold", left)
	}
	return left, err
}

func sellAll(client *clientv3.Client, seller string) {
	for {
		switch item, err := sell(client, seller); {
		case err != nil:
			log.Print(err)
		case item == 0:
			return
		default:
			fmt.Println("sold", item)
		}
	}
}

func main() {
	endpoints, err := os.ReadFile(filepath.Join(os.Args[1], "endpoints"))
	if err != nil {
		log.Fatal(err)
	}
	client, err := clientv3.NewFromURLs(strings.Split(strings.TrimSpace(string(endpoints)), ","))
	if err != nil {
		log.Fatal(err)
	}
	var sellers sync.WaitGroup
	for range 3 {
		sellers.Go(func() { sellAll(client, os.Args[2]) })
	}
	sellers.Wait()
}
