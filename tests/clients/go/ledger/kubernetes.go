package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"

	"go.etcd.io/etcd/client/pkg/v3/transport"
)

// kubernetes stores each key as a ConfigMap of the namespace "app". It avoids client-go, whose informers hide a missed event.
type kubernetes struct {
	client     *http.Client
	url, token string
}

// object has the fields of a ConfigMap, a list and a Status that are needed here.
type object struct {
	Metadata struct {
		Name            string
		ResourceVersion int64 `json:",string"`
	}
	Items   []object
	Code    int
	Message string
}

func (o object) entry() entry { return entry{o.Metadata.ResourceVersion, o.Metadata.Name} }

func connectToKubernetes(server, caFile, token string) kubernetes {
	config := must(transport.TLSInfo{TrustedCAFile: caFile}.ClientConfig())
	client := &http.Client{Transport: &http.Transport{TLSClientConfig: config}}
	return kubernetes{client, server + "/api/v1/namespaces/app/configmaps", token}
}

// call sends a request, and lets read decode a successful response.
func (k kubernetes) call(ctx context.Context, method, query, body string, read func(*json.Decoder) error) error {
	request := must(http.NewRequestWithContext(ctx, method, k.url+query, strings.NewReader(body)))
	request.Header.Set("Authorization", "Bearer "+k.token)
	request.Header.Set("Content-Type", "application/json")
	response, err := k.client.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode >= http.StatusMultipleChoices {
		text, err := io.ReadAll(io.LimitReader(response.Body, 1000))
		return fmt.Errorf("%s: %s (%v)", response.Status, text, err)
	}
	return read(json.NewDecoder(response.Body))
}

func (k kubernetes) create(ctx context.Context, key string) (int64, error) {
	var created object
	body := fmt.Sprintf(`{"metadata": {"name": %q}}`, key)
	err := k.call(ctx, http.MethodPost, "", body, func(d *json.Decoder) error { return d.Decode(&created) })
	return created.Metadata.ResourceVersion, err
}

func (k kubernetes) list(ctx context.Context) (entries []entry, revision int64, err error) {
	var listed object
	err = k.call(ctx, http.MethodGet, "", "", func(d *json.Decoder) error { return d.Decode(&listed) })
	for _, item := range listed.Items {
		entries = append(entries, item.entry())
	}
	return entries, listed.Metadata.ResourceVersion, err
}

func (k kubernetes) watch(ctx context.Context, after int64, report func(entry)) error {
	return k.call(ctx, http.MethodGet, fmt.Sprint("?watch=true&resourceVersion=", after), "", func(d *json.Decoder) error {
		for {
			var event struct {
				Type   string
				Object object
			}
			switch err := d.Decode(&event); {
			case err != nil:
				return err
			case event.Type != "ERROR":
				report(event.Object.entry())
			case event.Object.Code == http.StatusGone:
				return fmt.Errorf("%w: %s", errCompacted, event.Object.Message)
			default:
				return fmt.Errorf("error %d: %s", event.Object.Code, event.Object.Message)
			}
		}
	})
}
