package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
)

const (
	configMapsPath = "/api/v1/namespaces/default/configmaps"
	leasesPath     = "/apis/coordination.k8s.io/v1/namespaces/default/leases"
)

type apiClient struct {
	http *http.Client
	url  string
}

type apiObject struct {
	Metadata apiMetadata       `json:"metadata"`
	Data     map[string]string `json:"data,omitempty"`
	Spec     map[string]any    `json:"spec,omitempty"`
}

type apiMetadata struct {
	Name            string `json:"name"`
	ResourceVersion string `json:"resourceVersion,omitempty"`
}

// call sends target, if it is not nil, and updates its resource version from the response.
func (c apiClient) call(ctx context.Context, method, path string, target *apiObject) error {
	var body bytes.Buffer
	if target != nil {
		if err := json.NewEncoder(&body).Encode(target); err != nil {
			return err
		}
	}
	request, err := http.NewRequestWithContext(ctx, method, c.url+path, &body)
	if err != nil {
		return err
	}
	request.Header.Set("Content-Type", "application/json")
	response, err := c.http.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode >= http.StatusMultipleChoices {
		err = fmt.Errorf("%s %s: %s: %s", method, path, response.Status, text)
	}
	if err != nil || target == nil {
		return err
	}
	return json.Unmarshal(text, &struct{ Metadata *apiMetadata }{&target.Metadata})
}

// controller returns the operation of one client. Of eight requests, four renew its Lease object, and the others
// create, update, read and delete a ConfigMap.
func (c apiClient) controller(lease *apiObject) operation {
	var configMap *apiObject
	step := -1
	return func(ctx context.Context) error {
		switch step++; step % 8 {
		case 1:
			metadata := apiMetadata{Name: fmt.Sprint(lease.Metadata.Name, "-", step)}
			configMap = &apiObject{Metadata: metadata, Data: map[string]string{"filler": strings.Repeat("x", podBytes)}}
			return c.call(ctx, http.MethodPost, configMapsPath, configMap)
		case 3:
			configMap.Data["state"] = "updated"
			return c.call(ctx, http.MethodPut, configMapsPath+"/"+configMap.Metadata.Name, configMap)
		case 5:
			return c.call(ctx, http.MethodGet, configMapsPath+"/"+configMap.Metadata.Name, nil)
		case 7:
			return c.call(ctx, http.MethodDelete, configMapsPath+"/"+configMap.Metadata.Name, nil)
		default:
			// kube-apiserver does not store an update that changes nothing.
			lease.Spec = map[string]any{"leaseTransitions": step + 1}
			return c.call(ctx, http.MethodPut, leasesPath+"/"+lease.Metadata.Name, lease)
		}
	}
}

// apiServerMix waits until the kube-apiserver at url is ready, and creates a Lease object for each client.
func apiServerMix(ctx context.Context, url string, security *tls.Config, clients int) (load workload, err error) {
	client := apiClient{&http.Client{Transport: &http.Transport{TLSClientConfig: security, ForceAttemptHTTP2: true}}, url}
	for _, path := range []string{"/readyz", "/api/v1/namespaces/default"} {
		if err := poll(ctx, func() error { return client.call(ctx, http.MethodGet, path, nil) }); err != nil {
			return load, err
		}
	}
	for range clients {
		lease := &apiObject{Metadata: apiMetadata{Name: strings.ToLower(rand.Text())}}
		if err := client.call(ctx, http.MethodPost, leasesPath, lease); err != nil {
			return load, err
		}
		load.workers = append(load.workers, client.controller(lease))
	}
	return load, nil
}
