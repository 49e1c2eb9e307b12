package client_test

import (
	"context"
	"fmt"
	"time"

	"github.com/pontoon-kv/pontoon/client"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// The option is all that changes in a program that uses etcd's client.
func Example() {
	c, err := clientv3.New(clientv3.Config{
		Endpoints:   []string{"http://10.0.0.1:2379", "http://10.0.0.2:2379", "http://10.0.0.3:2379"},
		DialTimeout: 5 * time.Second,
		DialOptions: client.Options(),
	})
	if err != nil {
		fmt.Println(err)
		return
	}
	defer c.Close()
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	if _, err := c.Put(ctx, "key", "value"); err != nil {
		fmt.Println(err)
	}
}

// This lists a directory of any size at one revision.
func ExampleList() {
	c, err := clientv3.New(clientv3.Config{Endpoints: []string{"n1:2379"}})
	if err != nil {
		panic(err)
	}
	defer c.Close()
	request := client.ListRequest{Prefix: "photos/", Limit: 500}
	for {
		page, err := client.List(context.Background(), c.ActiveConnection(), request)
		if err != nil {
			panic(err)
		}
		for _, entry := range page.Entries {
			fmt.Println(entry.Key, entry.Directory)
		}
		if page.Next == "" {
			break
		}
		request.From, request.Revision = page.Next, page.Revision
	}
}
