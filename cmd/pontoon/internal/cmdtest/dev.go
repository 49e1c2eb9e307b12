package cmdtest

import (
	"context"
	"io"
	"regexp"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// Dev is a running `pontoon dev`.
type Dev struct {
	Out    Output
	cancel context.CancelFunc
	err    chan error
}

// StartDev calls run, which runs `pontoon dev` until its context ends, and waits until the cluster is ready.
func StartDev(t *testing.T, run func(context.Context, io.Writer) error) *Dev {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	r := &Dev{cancel: cancel, err: make(chan error, 1)}
	go func() { r.err <- run(ctx, &r.Out) }()
	t.Cleanup(cancel)
	for begin := time.Now(); !strings.Contains(r.Out.String(), "Stop:"); time.Sleep(10 * time.Millisecond) {
		select {
		case err := <-r.err:
			t.Fatalf("pontoon dev ended: %v\n%s", err, r.Out.String())
		default:
		}
		if time.Since(begin) > time.Minute {
			t.Fatalf("pontoon dev does not get ready:\n%s", r.Out.String())
		}
	}
	return r
}

// Client connects to the endpoints that the command has printed.
func (r *Dev) Client(t *testing.T) *clientv3.Client {
	t.Helper()
	m := regexp.MustCompile(`etcdctl --endpoints=(\S+)`).FindStringSubmatch(r.Out.String())
	if m == nil {
		t.Fatalf("no etcdctl line:\n%s", r.Out.String())
	}
	cli, err := clientv3.New(clientv3.Config{Endpoints: strings.Split(m[1], ","), Logger: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cli.Close() })
	return cli
}

// Stop stops the cluster, and fails the test if the command returns an error.
func (r *Dev) Stop(t *testing.T) {
	t.Helper()
	r.cancel()
	select {
	case err := <-r.err:
		if err != nil {
			t.Errorf("pontoon dev ended with %v", err)
		}
	case <-time.After(20 * time.Second):
		t.Fatal("pontoon dev does not stop")
	}
}
