// Command metastore is the example of docs/develop/metadata-stores.md: the catalog of an object store.
//
//	go run ./e2e/metastore 127.0.0.1:2379
//
// It writes under /meta/demo/, and deletes that prefix first. bucket.go has the keys and their transactions, and
// index.go an index in memory that follows a watch.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/client"
	clientv3 "go.etcd.io/etcd/client/v3"
)

func main() {
	if len(os.Args) < 2 {
		log.Fatal("usage: metastore ENDPOINT…")
	}
	c, err := clientv3.New(clientv3.Config{Endpoints: os.Args[1:], DialOptions: client.Options()})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	if err := demo(ctx, c, os.Stdout); err != nil {
		log.Fatal(err)
	}
}

func demo(ctx context.Context, c *clientv3.Client, out io.Writer) error {
	b := newBucket(c, "demo")
	if _, err := c.Delete(ctx, "/meta/demo/", clientv3.WithPrefix()); err != nil {
		return err
	}
	x := &index{bucket: b}
	defer x.start(ctx)()

	for path, o := range map[string]object{
		"notes.txt":           {Owner: "alice", Size: 10},
		"photos/2026/cat.png": {Owner: "alice", Size: 200},
		"photos/dog.png":      {Owner: "bob", Size: 3000},
	} {
		if err := b.create(ctx, path, o); err != nil {
			return err
		}
	}
	if err := b.rename(ctx, "notes.txt", "photos/notes.txt"); err != nil {
		return err
	}
	names, err := b.list(ctx, "photos/")
	if err != nil {
		return err
	}
	fmt.Fprintln(out, "photos/ has", names)

	used, err := b.usage(ctx)
	if err != nil {
		return err
	}
	fmt.Fprintln(out, "the bucket uses", used, "bytes")

	paths, err := x.ownedBy(ctx, "alice")
	if err != nil {
		return err
	}
	fmt.Fprintln(out, "alice owns", paths)

	if err := abandonUpload(ctx, b); err != nil {
		return err
	}
	fmt.Fprintln(out, "the abandoned upload has expired")
	return nil
}

// abandonUpload begins an upload, does not renew its lease, and waits until its key is deleted.
func abandonUpload(ctx context.Context, b *bucket) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	const path = "video.mp4"
	watch := b.c.Watch(ctx, b.uploads+path, clientv3.WithFilterPut())
	if _, err := b.beginUpload(ctx, path, 2); err != nil {
		return err
	}
	if resp, ok := <-watch; ok {
		return resp.Err()
	}
	return ctx.Err()
}

// start runs the index until the returned function is called.
func (x *index) start(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() { x.run(ctx) })
	return func() {
		cancel()
		wg.Wait()
	}
}
