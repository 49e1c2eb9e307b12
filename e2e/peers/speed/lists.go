package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const (
	listKeys      = 1_000_000
	listKeysQuick = 100_000
	pageKeys      = 500 // as kube-apiserver asks for
	// pageStep is how many pages there are for each one that is read. etcd takes minutes for all of them.
	pageStep = 5
	// Transactions that write the keys: at once, and puts in each.
	listWriters, listBatch = 16, 100

	listPrefix, listEnd = "/list/", "/list0"
)

// lists compares lists in pages, as kube-apiserver reads them: each page begins behind the last key of the
// one before, at the revision of the first page. Each answer has the number of all keys from its start to the
// end of the list, which is checked.
func lists(o *options) ([]*figure, error) {
	keys := listKeys
	if o.quick {
		keys = listKeysQuick
	}
	p, err := o.pair(o.spread(keys, listKey))
	if err != nil {
		return nil, err
	}
	defer p.stop()
	sides := []*cluster{p.pontoon, p.etcd}
	filled := make(chan error, len(sides))
	for _, c := range sides {
		go func() { filled <- writeList(c, keys) }()
	}
	if err := errors.Join(<-filled, <-filled); err != nil {
		return nil, err
	}
	o.printSpread(p.pontoon)
	f := &figure{Name: fmt.Sprintf("a page of a list of %d keys", keys), Unit: "ms", Goal: o.goal(1), Less: true}
	for round := range o.rounds {
		var took [2]time.Duration
		for i := range sides {
			i ^= round % 2 // each other round begins with etcd
			if took[i], err = readList(sides[i], keys); err != nil {
				return nil, err
			}
		}
		f.add(took[0].Seconds()*1e3, took[1].Seconds()*1e3)
		fmt.Fprintf(os.Stderr, "%s, round %d: %v, etcd %v\n", f.Name, round+1, took[0], took[1])
	}
	return []*figure{f}, nil
}

func listKey(i int) string { return fmt.Sprintf("%s%09d", listPrefix, i) }

// writeList puts the keys in transactions of many puts.
func writeList(c *cluster, keys int) error {
	cli, err := clientv3.New(clientv3.Config{Endpoints: c.Endpoints(), Logger: zap.NewNop()})
	if err != nil {
		return err
	}
	defer func() { _ = cli.Close() }()
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
	defer cancel()
	value := strings.Repeat("v", valueBytes)
	errs := make([]error, listWriters)
	var wg sync.WaitGroup
	for w := range listWriters {
		wg.Go(func() {
			for i := w * listBatch; i < keys && errs[w] == nil; i += listWriters * listBatch {
				ops := make([]clientv3.Op, min(listBatch, keys-i))
				for j := range ops {
					ops[j] = clientv3.OpPut(listKey(i+j), value)
				}
				_, errs[w] = cli.Txn(ctx).Then(ops...).Commit()
			}
		})
	}
	wg.Wait()
	return errors.Join(errs...)
}

// readList reads pages of a list, from its first to its last keys, through all nodes of a cluster in turns.
// It returns the mean time for a page.
func readList(c *cluster, keys int) (time.Duration, error) {
	cli, err := clientv3.New(clientv3.Config{Endpoints: c.Endpoints(), Logger: zap.NewNop()})
	if err != nil {
		return 0, err
	}
	defer func() { _ = cli.Close() }()
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
	defer cancel()
	if _, err := cli.Get(ctx, heldKey); err != nil {
		return 0, err
	}
	begun, pages, revision := time.Now(), 0, int64(0)
	for first := 0; first < keys; first += pageKeys * pageStep {
		start := listPrefix
		if first > 0 {
			start = listKey(first-1) + "\x00"
		}
		page, err := cli.Get(ctx, start,
			clientv3.WithRange(listEnd), clientv3.WithLimit(pageKeys), clientv3.WithRev(revision))
		if err != nil {
			return 0, err
		}
		got := len(page.Kvs)
		if page.Count != int64(keys-first) || got != pageKeys || string(page.Kvs[0].Key) != listKey(first) {
			return 0, fmt.Errorf("from %q on there are %d keys, %d of them in the page, not %d and %d",
				start, page.Count, got, keys-first, pageKeys)
		}
		revision, pages = cmp.Or(revision, page.Header.Revision), pages+1
	}
	return (time.Since(begun) / time.Duration(pages)).Round(time.Microsecond), nil
}
