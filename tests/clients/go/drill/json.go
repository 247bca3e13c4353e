package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"iter"
	"log"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// A jsonConnection uses the JSON API. It keeps its TCP connection open, and repeats a call only after a new login.
type jsonConnection struct {
	client  *http.Client
	address string
	token   *atomic.Pointer[string]
}

type object = map[string]any

type jsonKeyValue struct {
	Key, Value  []byte
	ModRevision int64 `json:"mod_revision,string"`
}

// A jsonResponse has the fields of all responses that are used.
type jsonResponse struct {
	Header struct {
		Revision int64 `json:",string"`
	}
	Kvs              []jsonKeyValue
	Key              []byte
	Deleted, ID, TTL int64 `json:",string"`
	CompactRevision  int64 `json:"compact_revision,string"`
	Canceled         bool
	Events           []struct {
		Type string
		Kv   jsonKeyValue
	}
	Result  *jsonResponse
	Code    codes.Code
	Message string
	Token   string
}

func dialJSON(rate link, address string) jsonConnection {
	dial := func(ctx context.Context, _, address string) (net.Conn, error) { return rate.dial(ctx, address) }
	transport := &http.Transport{DialContext: dial, MaxIdleConnsPerHost: 1, ReadBufferSize: 64 << 10}
	transport.TLSClientConfig = tlsFor(address)
	return jsonConnection{&http.Client{Transport: transport}, address, new(atomic.Pointer[string])}
}

func keyRange(prefix string) object {
	return object{"key": []byte(prefix), "range_end": []byte(clientv3.GetPrefixRangeEnd(prefix))}
}

func (c jsonConnection) post(ctx context.Context, path string, header http.Header, messages ...object) (io.ReadCloser, error) {
	if *password == "" {
		return c.send(ctx, path, header, messages...)
	}
	if token := c.token.Load(); token != nil {
		header.Set("Authorization", *token)
		body, err := c.send(ctx, path, header.Clone(), messages...)
		// The lock service returns this error with another code.
		if err == nil || !strings.Contains(err.Error(), rpctypes.ErrInvalidAuthToken.Error()) {
			return body, err
		}
	}
	body, err := c.send(ctx, "auth/authenticate", http.Header{}, object{"name": appUser, "password": *password})
	var login jsonResponse
	if err == nil {
		err = decode(body, &login)
	}
	if err != nil {
		return nil, err
	}
	c.token.Store(&login.Token)
	header.Set("Authorization", login.Token)
	return c.send(ctx, path, header, messages...)
}

func (c jsonConnection) send(ctx context.Context, path string, header http.Header, messages ...object) (io.ReadCloser, error) {
	var body bytes.Buffer
	for _, message := range messages {
		check(json.NewEncoder(&body).Encode(message))
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, urlOf(c.address)+"/v3/"+path, &body)
	check(err)
	request.Header = header
	response, err := c.client.Do(request)
	if err != nil {
		return nil, err
	}
	if response.StatusCode == http.StatusOK {
		return response.Body, nil
	}
	failure := jsonResponse{Code: codes.Unknown, Message: response.Status}
	if err := decode(response.Body, &failure); err != nil {
		return nil, fmt.Errorf("%s without a JSON body: %w", response.Status, err)
	}
	return nil, status.Error(failure.Code, failure.Message)
}

// decode reads the entire body, so that the connection can be reused.
func decode(body io.ReadCloser, response *jsonResponse) error {
	defer body.Close()
	text, err := io.ReadAll(body)
	if err != nil {
		return err
	}
	return json.Unmarshal(text, response)
}

func (c jsonConnection) call(ctx context.Context, path string, request object) (response jsonResponse, err error) {
	body, err := c.post(ctx, path, http.Header{}, request)
	if err == nil {
		err = decode(body, &response)
	}
	return response, err
}

// download reads a response without decoding it.
func (c jsonConnection) download(ctx context.Context, path string, messages ...object) error {
	// Without this header, Go's HTTP server discards the rest of a request once it responds.
	body, err := c.post(ctx, path, http.Header{"Connection": {"close"}}, messages...)
	if err != nil {
		return err
	}
	defer body.Close()
	_, err = io.Copy(io.Discard, body)
	return err
}

func (c jsonConnection) put(ctx context.Context, key, value string, lease int64) (int64, error) {
	response, err := c.call(ctx, "kv/put", object{"key": []byte(key), "value": []byte(value), "lease": lease})
	return response.Header.Revision, err
}

func (c jsonConnection) list(ctx context.Context, prefix string) (listing, error) {
	response, err := c.call(ctx, "kv/range", keyRange(prefix))
	result := listing{revision: response.Header.Revision, values: map[string]string{}}
	for _, kv := range response.Kvs {
		result.values[string(kv.Key)] = string(kv.Value)
	}
	return result, err
}

func (c jsonConnection) delete(ctx context.Context, key string) (int64, error) {
	response, err := c.call(ctx, "kv/deleterange", object{"key": []byte(key)})
	if response.Deleted == 0 {
		return 0, err
	}
	return response.Header.Revision, err
}

func (c jsonConnection) grant(ctx context.Context, ttl int64) (int64, error) {
	response, err := c.call(ctx, "lease/grant", object{"TTL": ttl})
	return response.ID, err
}

func (c jsonConnection) timeToLive(ctx context.Context, lease int64) (int64, error) {
	response, err := c.call(ctx, "lease/timetolive", object{"ID": lease})
	return response.TTL, err
}

func (c jsonConnection) keepAlive(ctx context.Context, lease int64) error {
	go func() {
		for sleep(ctx, time.Second) {
			attempt, cancel := context.WithTimeout(ctx, callLimit)
			if _, err := c.call(attempt, "lease/keepalive", object{"ID": lease}); err != nil {
				log.Println("json keepalive:", err)
			}
			cancel()
		}
	}()
	return nil
}

func (c jsonConnection) lock(ctx context.Context, name string, lease int64) (string, error) {
	response, err := c.call(ctx, "lock/lock", object{"name": []byte(name), "lease": lease})
	return string(response.Key), err
}

func (c jsonConnection) watch(ctx context.Context, prefix string, options watchOptions) iter.Seq[watchResponse] {
	request, header := keyRange(prefix), http.Header{}
	request["start_revision"], request["prev_kv"] = options.from, options.prevKV
	if options.requireLeader {
		header.Set("Grpc-Metadata-Hasleader", "true")
	}
	return func(yield func(watchResponse) bool) {
		body, err := c.post(ctx, "watch", header, object{"create_request": request})
		if err != nil {
			// The watcher tries again, and the failure shows as delayed events.
			return
		}
		defer body.Close()
		for decoder := json.NewDecoder(body); ; {
			var line jsonResponse
			if decoder.Decode(&line) != nil || line.Result == nil {
				return
			}
			result := watchResponse{revision: line.Result.Header.Revision, compacted: line.Result.CompactRevision}
			for _, e := range line.Result.Events {
				result.events = append(result.events, event{string(e.Kv.Key), e.Kv.ModRevision, e.Type == "DELETE"})
			}
			if !yield(result) || line.Result.Canceled {
				return
			}
		}
	}
}
