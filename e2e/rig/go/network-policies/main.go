// Command network-policies runs kube-router's NetworkPolicy controller on a kind node. It omits the rest of
// kube-router, whose routing and cloud libraries take much longer to compile.
//
// Usage: network-policies KUBECONFIG ipv4|ipv6|dual
package main

import (
	"log"
	"os"
	"sync"

	"github.com/cloudnativelabs/kube-router/v2/pkg/controllers/netpol"
	"github.com/cloudnativelabs/kube-router/v2/pkg/healthcheck"
	"github.com/cloudnativelabs/kube-router/v2/pkg/options"
	core "k8s.io/api/core/v1"
	networking "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/cache"
	"k8s.io/client-go/tools/clientcmd"
)

// serviceRanges has kind's default ranges for each IP family.
var serviceRanges = map[string][]string{
	"ipv4": {"10.96.0.0/16"},
	"ipv6": {"fd00:10:96::/112"},
	"dual": {"10.96.0.0/16", "fd00:10:96::/112"},
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

// watch returns an informer that has read all objects of one resource.
func watch(client cache.Getter, resource string, kind runtime.Object) cache.SharedIndexInformer {
	source := cache.NewListWatchFromClient(client, resource, core.NamespaceAll, fields.Everything())
	indexers := cache.Indexers{cache.NamespaceIndex: cache.MetaNamespaceIndexFunc}
	informer := cache.NewSharedIndexInformer(source, kind, 0, indexers)
	go informer.Run(wait.NeverStop)
	cache.WaitForCacheSync(wait.NeverStop, informer.HasSynced)
	return informer
}

func main() {
	if len(os.Args) != 3 || serviceRanges[os.Args[2]] == nil {
		log.Fatal("usage: network-policies KUBECONFIG ipv4|ipv6|dual")
	}
	client := must(kubernetes.NewForConfig(must(clientcmd.BuildConfigFromFlags("", os.Args[1]))))
	pods := watch(client.CoreV1().RESTClient(), "pods", &core.Pod{})
	namespaces := watch(client.CoreV1().RESTClient(), "namespaces", &core.Namespace{})
	policies := watch(client.NetworkingV1().RESTClient(), "networkpolicies", &networking.NetworkPolicy{})

	config, family := options.NewKubeRouterConfig(), os.Args[2]
	config.EnableIPv4, config.EnableIPv6 = family != "ipv6", family != "ipv4"
	config.ClusterIPCIDRs = serviceRanges[family]
	tables, sets, err := netpol.NewIPTablesHandlers(config)
	if err != nil {
		log.Fatal(err)
	}
	controller := must(netpol.NewNetworkPolicyController(
		client, config, pods, policies, namespaces, new(sync.Mutex), tables, sets))
	must(pods.AddEventHandler(controller.PodEventHandler))
	must(namespaces.AddEventHandler(controller.NamespaceEventHandler))
	must(policies.AddEventHandler(controller.NetworkPolicyEventHandler))

	heartbeats := make(chan *healthcheck.ControllerHeartbeat)
	go controller.Run(heartbeats, wait.NeverStop, new(sync.WaitGroup))
	// The controller blocks unless its heartbeats are received.
	for range heartbeats {
	}
}
