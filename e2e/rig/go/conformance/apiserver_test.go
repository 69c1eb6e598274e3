package conformance

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.etcd.io/etcd/tests/v3/framework/e2e"
)

const configMaps = "/api/v1/namespaces/default/configmaps"

type objectMeta struct {
	Name            string `json:"name,omitempty"`
	ResourceVersion string `json:"resourceVersion,omitempty"`
	Continue        string `json:"continue,omitempty"`
}

type configMap struct {
	Metadata objectMeta        `json:"metadata"`
	Data     map[string]string `json:"data"`
}

// apiServer is a kube-apiserver process and a client for it.
type apiServer struct {
	client http.Client
	token  string
	stop   func()
}

func startAPIServer(t *testing.T, cluster *e2e.EtcdProcessCluster, flags ...string) *apiServer {
	token, tokens := rand.Text(), filepath.Join(t.TempDir(), "tokens.csv")
	require.NoError(t, os.WriteFile(tokens, []byte(token+",admin,1,system:masters\n"), 0o600))
	process := exec.Command(program("kube-apiserver"), append(flags,
		"--etcd-servers="+strings.Join(cluster.EndpointsGRPC(), ","),
		"--etcd-compaction-interval=20s",
		"--bind-address=127.0.0.1",
		"--advertise-address=127.0.0.1",
		"--endpoint-reconciler-type=none",
		"--service-cluster-ip-range=10.0.0.0/24",
		"--tls-cert-file="+e2e.CertPath,
		"--tls-private-key-file="+e2e.PrivateKeyPath,
		"--token-auth-file="+tokens,
		"--service-account-issuer=https://localhost",
		"--service-account-key-file="+e2e.PrivateKeyPath,
		"--service-account-signing-key-file="+e2e.PrivateKeyPath,
	)...)
	process.Stderr = os.Stderr
	tls, err := transport.TLSInfo{TrustedCAFile: e2e.CaPath}.ClientConfig()
	require.NoError(t, err)
	require.NoError(t, process.Start())
	server := &apiServer{http.Client{Transport: &http.Transport{TLSClientConfig: tls}}, token, func() {
		_ = process.Process.Kill()
		_ = process.Wait()
	}}
	t.Cleanup(server.stop)
	require.Eventually(t, func() bool {
		return server.call(t.Context(), http.MethodGet, "/readyz", nil, nil) == nil
	}, patience, time.Second, "kube-apiserver is not ready")
	return server
}

// open returns the body of a successful response.
func (s *apiServer) open(ctx context.Context, method, path string, body []byte) (io.ReadCloser, error) {
	request, err := http.NewRequestWithContext(ctx, method, "https://localhost:6443"+path, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	request.Header = http.Header{"Authorization": {"Bearer " + s.token}, "Content-Type": {"application/json"}}
	response, err := s.client.Do(request)
	if err != nil {
		return nil, err
	}
	if response.StatusCode >= http.StatusMultipleChoices {
		defer response.Body.Close()
		reason, _ := io.ReadAll(response.Body)
		return nil, fmt.Errorf("%s %s: %s: %s", method, path, response.Status, reason)
	}
	return response.Body, nil
}

// call sends in and decodes the response into out. Both may be nil.
func (s *apiServer) call(ctx context.Context, method, path string, in, out any) (err error) {
	var sent []byte
	if in != nil {
		if sent, err = json.Marshal(in); err != nil {
			return err
		}
	}
	body, err := s.open(ctx, method, path, sent)
	if err != nil {
		return err
	}
	defer body.Close()
	received, err := io.ReadAll(body)
	if err != nil || out == nil {
		return err
	}
	return json.Unmarshal(received, out)
}

// list reads all ConfigMaps in pages.
func (s *apiServer) list(t *testing.T) map[string]configMap {
	all := map[string]configMap{}
	for next := ""; ; {
		var page struct {
			Metadata objectMeta
			Items    []configMap
		}
		require.NoError(t, s.call(deadline(t), http.MethodGet, configMaps+"?limit=50&continue="+next, nil, &page))
		for _, item := range page.Items {
			all[item.Metadata.Name] = item
		}
		if next = page.Metadata.Continue; next == "" {
			return all
		}
	}
}
