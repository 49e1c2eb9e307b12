package main

import (
	"syscall"
	"time"

	"github.com/pontoon-kv/pontoon/client"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
)

// clientOption compares puts through etcd's client with and without the options of package client.
func clientOption(o *options) ([]*figure, error) {
	c, err := o.start("client", "pontoon", o.nodes, "")
	if err != nil {
		return nil, err
	}
	defer c.Stop()
	rate, cpu := &figure{Name: "put", Unit: "/s"}, &figure{Name: "put, client's CPU", Unit: "µs", Less: true}
	for round := range o.rounds {
		var rates, cpus [2]float64
		for i := range 2 {
			i ^= round % 2
			rates[i], cpus[i] = o.putsThrough(c, [][]grpc.DialOption{client.Options(), nil}[i])
		}
		rate.add(rates[0], rates[1])
		cpu.add(cpus[0], cpus[1])
	}
	return []*figure{rate, cpu}, nil
}

// putsThrough returns the puts per second of -clients callers on -conns clients, and the microseconds of this process's
// CPU time for each.
func (o *options) putsThrough(c *cluster, opts []grpc.DialOption) (perSecond, cpu float64) {
	var conns []*clientv3.Client
	for range o.conns {
		cl := must(clientv3.New(clientv3.Config{Endpoints: c.Endpoints(), Logger: zap.NewNop(), DialOptions: opts}))
		defer func() { _ = cl.Close() }()
		conns = append(conns, cl)
	}
	puts := &phase{request: putRequest, key: o.distribution.among(loadSpan), callers: o.clients, conns: conns}
	t := newTraffic()
	defer t.stop()
	t.begin(puts, o.warm)
	span, before := o.duration(5*time.Second), ownCPU()
	perSecond = puts.rate(span)
	return perSecond, float64((ownCPU() - before).Microseconds()) / (perSecond * span.Seconds())
}

// ownCPU returns the CPU time that this process has used.
func ownCPU() time.Duration {
	var u syscall.Rusage
	check(syscall.Getrusage(syscall.RUSAGE_SELF, &u))
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
