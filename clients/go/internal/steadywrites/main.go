// Command steadywrites puts ten keys a second through etcd's Go client, with the keep-alive settings of the manual.
// It prints the number of successful puts for each second as a JSON array.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"flag"
	"log"
	"os"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const perSecond = 10

func main() {
	endpoints := flag.String("endpoints", "", "comma-separated client URLs")
	dir := flag.String("secret-dir", "/tls", "directory with ca.crt, tls.crt and tls.key")
	seconds := flag.Int("seconds", 30, "how long to write")
	flag.Parse()

	pair, err := tls.LoadX509KeyPair(*dir+"/tls.crt", *dir+"/tls.key")
	check(err)
	ca, err := os.ReadFile(*dir + "/ca.crt")
	check(err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	client, err := clientv3.New(clientv3.Config{
		Endpoints:            strings.Split(*endpoints, ","),
		TLS:                  &tls.Config{Certificates: []tls.Certificate{pair}, RootCAs: roots},
		DialKeepAliveTime:    10 * time.Second,
		DialKeepAliveTimeout: 3 * time.Second,
	})
	check(err)

	succeeded := make([]int, *seconds)
	var lock sync.Mutex
	var puts sync.WaitGroup
	ticker := time.NewTicker(time.Second / perSecond)
	for sent := range *seconds * perSecond {
		<-ticker.C
		puts.Add(1)
		go func() {
			defer puts.Done()
			ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
			defer cancel()
			if _, err := client.Put(ctx, "steady", "1"); err == nil {
				lock.Lock()
				defer lock.Unlock()
				succeeded[sent/perSecond]++
			}
		}()
	}
	puts.Wait()
	check(json.NewEncoder(os.Stdout).Encode(succeeded))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
