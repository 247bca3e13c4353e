package main

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
)

// More than etcdctl's default timeouts for the connection and the command together.
const commandLimit = 10 * time.Second

// A command is a run of this side's etcdctl.
type command struct {
	user      string
	endpoints []string
	input     string
}

func (c command) run(ctx context.Context, arguments ...string) ([]byte, error) {
	var urls []string
	for _, address := range c.endpoints {
		urls = append(urls, urlOf(address))
	}
	process := exec.CommandContext(ctx, *etcdctlPath, append(arguments, "--endpoints="+strings.Join(urls, ","))...)
	// The tool must not inherit this program's settings for the Go runtime.
	process.Env = []string{"SSL_CERT_FILE=/dev/null", "SSL_CERT_DIR=/dev/null"}
	if files := tlsFiles(); *pkiDir != "" {
		process.Args = append(process.Args, "--cacert="+files.TrustedCAFile, "--cert="+files.CertFile, "--key="+files.KeyFile)
	}
	if *password != "" {
		process.Args = append(process.Args, "--user="+c.user+":"+*password)
	}
	process.Stdin = strings.NewReader(c.input)
	output, err := process.Output()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		messages := strings.TrimSpace(string(exit.Stderr))
		return nil, fmt.Errorf("%w: %s", err, messages[strings.LastIndexByte(messages, '\n')+1:])
	}
	return output, err
}

// transfer lifts the timeout of 5 seconds, as an operator does for a large transfer.
func (c command) transfer(ctx context.Context, arguments ...string) ([]byte, error) {
	return c.run(ctx, append(arguments, "--command-timeout="+transferLimit.String())...)
}

// ctlCalls writes a key and reads it back, with default timeouts, until the end of the run.
func (r *run) ctlCalls(recorder *recorder, _ int) {
	tool := command{user: appUser, endpoints: r.members}
	r.calls.Go(func() {
		for n := 0; sleep(r.active, time.Second); n++ {
			// A failed write can take effect later, so each turn has a key of its own.
			key, value := fmt.Sprint("etcdctl/", n), fmt.Sprint("value-", n)
			isWritten := recorder.call("put", commandLimit, func(ctx context.Context) error {
				_, err := tool.run(ctx, "put", key, value)
				return err
			})
			recorder.call("get", commandLimit, func(ctx context.Context) error {
				output, err := tool.run(ctx, "get", "--print-value-only", key)
				if err == nil && isWritten && string(output) != value+"\n" {
					return fmt.Errorf("%w: %s is %q", errWrong, key, output)
				}
				return err
			})
		}
	})
}

func (r *run) ctlList(ctx context.Context, endpoints []string, _ int) error {
	output, err := command{user: appUser, endpoints: endpoints}.transfer(ctx, "get", "--prefix", r.bulk.prefix, "--write-out=protobuf")
	if err != nil {
		return err
	}
	var response etcdserverpb.RangeResponse
	if err := encoding.GetCodecV2("proto").Unmarshal(mem.BufferSlice{mem.SliceBuffer(output)}, &response); err != nil {
		return fmt.Errorf("%w: the output is not a range response: %w", errWrong, err)
	}
	return checkBulk(&response)
}

func (r *run) ctlPut(ctx context.Context, endpoints []string, i int) error {
	_, err := command{appUser, endpoints, filler[:uploadBytes]}.transfer(ctx, "put", fmt.Sprint(uploadPrefix, i))
	return err
}

func (r *run) ctlSave(ctx context.Context, endpoints []string, _ int) error {
	dir, err := os.MkdirTemp(*scratchDir, "snapshot")
	check(err)
	defer os.RemoveAll(dir)
	path := filepath.Join(dir, "snapshot.db")
	if _, err := (command{user: rootUser, endpoints: endpoints[:1]}).transfer(ctx, "snapshot", "save", path); err != nil {
		return err
	}
	if err := checkSnapshot(path); err != nil {
		return fmt.Errorf("%w: the saved snapshot: %w", errWrong, err)
	}
	return nil
}

func checkSnapshot(path string) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()
	info, err := file.Stat()
	if err != nil {
		return err
	}
	hash := sha256.New()
	if _, err := io.CopyN(hash, file, info.Size()-sha256.Size); err != nil {
		return err
	}
	stored, err := io.ReadAll(file)
	if err == nil && !bytes.Equal(stored, hash.Sum(nil)) {
		return errors.New("its checksum does not match")
	}
	return err
}
