package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	transferLimit = 45 * time.Second
	uploadPrefix  = "upload/"
	uploadBytes   = 1_000_000
)

// A transfer is one large call, whose duration the link should decide. The last argument numbers concurrent ones.
type transfer func(r *run, ctx context.Context, endpoints []string, i int) error

var transfers = map[string]transfer{
	"go-list":    (*run).goList,
	"json-list":  (*run).jsonList,
	"proxy-list": (*run).proxyList,
	"proxy-put":  (*run).proxyPut,
	"ctl-list":   (*run).ctlList,
	"ctl-put":    (*run).ctlPut,
	"ctl-save":   (*run).ctlSave,
}

// startTransfers returns at once, so that the following steps meet them in progress.
func (r *run) startTransfers(name string, count int, endpoints []string) {
	recorder := r.recorder(name)
	for i := range count {
		r.transfers.Go(func() {
			ctx, cancel := context.WithTimeout(r.ctx, transferLimit)
			defer cancel()
			began := time.Now()
			if err := transfers[name](r, ctx, endpoints, i); err != nil {
				recorder.fail("transfer", began, err)
				recorder.count(failedTransfers, began, err.Error())
			} else {
				recorder.wait(transferTime, began, time.Now(), "transfer")
			}
		})
	}
}

func checkBulk(response *etcdserverpb.RangeResponse) error {
	if int64(len(response.Kvs)) != response.Count {
		return fmt.Errorf("%w: %d of %d keys", errWrong, len(response.Kvs), response.Count)
	}
	for _, kv := range response.Kvs {
		if len(kv.Value) == 0 || !strings.HasSuffix(filler, string(kv.Value)) && !slices.Contains(batchValues, string(kv.Value)) {
			return fmt.Errorf("%w: nobody has written the value of %s", errWrong, kv.Key)
		}
	}
	return nil
}

func (r *run) listBulk(ctx context.Context, via goConnection) error {
	response, err := via.Get(ctx, r.bulk.prefix, clientv3.WithPrefix())
	if err != nil {
		return err
	}
	return checkBulk((*etcdserverpb.RangeResponse)(response))
}

func (r *run) goList(ctx context.Context, endpoints []string, _ int) error {
	via, err := connect(unlimited, appUser, endpoints...)
	if err != nil {
		return err
	}
	defer via.Close()
	return r.listBulk(ctx, via)
}

func (r *run) jsonList(ctx context.Context, endpoints []string, _ int) error {
	return dialJSON(unlimited, endpoints[0]).download(ctx, "kv/range", keyRange(r.bulk.prefix))
}

func (r *run) proxyList(ctx context.Context, _ []string, _ int) error {
	return r.listBulk(ctx, r.viaProxy)
}

func (r *run) proxyPut(ctx context.Context, _ []string, i int) error {
	_, err := r.viaProxy.put(ctx, fmt.Sprint(uploadPrefix, i), filler[:uploadBytes], 0)
	return err
}
