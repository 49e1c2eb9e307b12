package watch

import (
	"context"
	"fmt"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/watch/internal/event"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
)

// sinkStream is a stream that counts the responses. It can marshal them, as gRPC does.
type sinkStream struct {
	fakeStream
	marshal bool
	got     *sync.WaitGroup
	created chan struct{}
}

func (s *sinkStream) Send(r *pb.WatchResponse) error {
	if r.Created {
		s.created <- struct{}{}
		return nil
	}
	if s.marshal {
		if _, err := proto.Marshal(r); err != nil {
			return err
		}
	}
	s.got.Add(-len(r.Events))
	return nil
}

var _ grpc.ServerStream = (*sinkStream)(nil)

// openSinks opens streams and creates watchers on each. The WaitGroup is done when all are created.
func openSinks(s *service, streams, watchers int, marshal bool, req func(stream, n int) *pb.WatchCreateRequest) *sync.WaitGroup {
	got := &sync.WaitGroup{}
	var wg sync.WaitGroup
	for i := range streams {
		wg.Go(func() {
			st := &sinkStream{marshal: marshal, got: got, created: make(chan struct{}, watchers)}
			openStreamAs(s.srv, st)
			for n := range watchers {
				st.create(req(i, n))
				<-st.created
			}
		})
	}
	wg.Wait()
	for synced := 0; synced < streams*watchers; time.Sleep(5 * time.Millisecond) {
		synced = 0
		s.hub.mu.Lock()
		for _, m := range s.hub.mu.fanIns {
			m.mu.Lock()
			synced += m.mu.set.n
			m.mu.Unlock()
		}
		s.hub.mu.Unlock()
	}
	return got
}

func openStreamAs(srv pb.WatchServer, as *sinkStream) {
	s := openIdle()
	s.ctx, s.cancel = context.WithCancel(context.Background())
	as.fakeStream = *s
	go func() {
		s.ended <- srv.Watch(as)
		s.cancel()
	}()
}

// BenchmarkFanOut sends one event to n watchers, on n/10 streams.
func BenchmarkFanOut(b *testing.B) {
	for _, n := range []int{1, 10, 100, 1000, 10000} {
		for _, kind := range []string{"key", "prefix"} {
			b.Run(fmt.Sprintf("watchers=%d/%s", n, kind), func(b *testing.B) {
				s := newService(b, Config{})
				defer s.close()
				streams := max(1, n/10)
				got := openSinks(s, streams, n/streams, true, func(int, int) *pb.WatchCreateRequest {
					if kind == "key" {
						return &pb.WatchCreateRequest{Key: []byte("key")}
					}
					return &pb.WatchCreateRequest{Key: []byte("k"), RangeEnd: []byte("l")}
				})
				value := string(make([]byte, 256))
				b.ResetTimer()
				b.ReportAllocs()
				for b.Loop() {
					got.Add(n)
					s.put("key", value)
					got.Wait()
				}
				b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N)/float64(n), "ns/response")
			})
		}
	}
}

// BenchmarkFanIn writes to n ranges that one watcher spans, in rounds of 1,000.
func BenchmarkFanIn(b *testing.B) {
	for _, n := range []int{1, 10, 100, 1000} {
		b.Run(fmt.Sprintf("ranges=%d", n), func(b *testing.B) {
			var bounds []string
			for i := 1; i < n; i++ {
				bounds = append(bounds, fmt.Sprintf("%04d", i))
			}
			s := newService(b, Config{}, bounds...)
			defer s.close()
			got := openSinks(s, 1, 1, true, func(int, int) *pb.WatchCreateRequest {
				return &pb.WatchCreateRequest{RangeEnd: []byte{0}}
			})
			before := s.c.resolves
			b.ResetTimer()
			for b.Loop() {
				got.Add(1000)
				for i := range 1000 {
					s.put(fmt.Sprintf("%04d", i%n), "value")
				}
				got.Wait()
			}
			b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N)/1000, "ns/event")
			b.ReportMetric(float64(s.c.resolves-before)/float64(b.N)/1000, "claims/event")
		})
	}
}

// BenchmarkDispatch measures a fan-out without its feed: matching, queueing and sending for 1,000 watchers.
func BenchmarkDispatch(b *testing.B) {
	s := newService(b, Config{StreamBytes: 1 << 40, BufferBytes: 1 << 40})
	defer s.close()
	got := openSinks(s, 100, 10, false, func(int, int) *pb.WatchCreateRequest { return &pb.WatchCreateRequest{Key: []byte("key")} })
	m := s.hub.runs()[0]
	b.ReportAllocs()
	for b.Loop() {
		got.Add(1000)
		m.mu.Lock()
		m.dispatchLocked([]*event.Released{event.New(&Event{Key: ids.UserKey([]byte("key")), Rev: 2})})
		m.mu.Unlock()
		got.Wait()
	}
}

// BenchmarkCatchUp has one watcher read 10,000 revisions of history.
func BenchmarkCatchUp(b *testing.B) {
	s := newService(b, Config{StreamBytes: 1 << 40, BufferBytes: 1 << 40})
	defer s.close()
	for i := range 10000 {
		s.put(fmt.Sprintf("k%04d", i%1000), "value")
	}
	for b.Loop() {
		st := openStream(s.srv, 16)
		st.create(&pb.WatchCreateRequest{Key: []byte("k"), RangeEnd: []byte("l"), StartRevision: 2})
		for n := 0; n < 10000; {
			n += len((<-st.resps).Events)
		}
		st.cancel()
		<-st.ended
	}
	b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N)/10000, "ns/event")
}

// BenchmarkMemory reports the memory of a synced watcher, with 100 on each stream, without gRPC's part.
func BenchmarkMemory(b *testing.B) {
	for _, kind := range []string{"one-key", "own-keys", "own-prefixes"} {
		b.Run(kind, func(b *testing.B) {
			for b.Loop() {
				const streams, each = 200, 100
				s := newService(b, Config{})
				memory := func() (heap, stacks uint64) {
					runtime.GC()
					runtime.GC()
					var ms runtime.MemStats
					runtime.ReadMemStats(&ms)
					return ms.HeapAlloc, ms.StackInuse
				}
				heap0, stacks0 := memory()
				openSinks(s, streams, each, false, func(i, n int) *pb.WatchCreateRequest {
					switch kind {
					case "one-key":
						return &pb.WatchCreateRequest{Key: []byte("key")}
					case "own-keys":
						return &pb.WatchCreateRequest{Key: fmt.Appendf(nil, "%04d-%04d", i, n)}
					}
					k := fmt.Appendf(nil, "%04d-%04d", i, n)
					return &pb.WatchCreateRequest{Key: k, RangeEnd: append(k[:len(k):len(k)], 'x')}
				})
				heap, stacks := memory()
				b.ReportMetric(float64(heap-heap0)/(streams*each), "heap-B/watcher")
				b.ReportMetric(float64(stacks-stacks0)/streams, "stack-B/stream")
				s.close()
			}
		})
	}
}

// BenchmarkPermissionsChanged asks again for 100,000 watchers. Without a denial, this is the time of the hub
// alone.
func BenchmarkPermissionsChanged(b *testing.B) {
	const n = 100_000
	for _, streams := range []int{1, 1000, 20000} {
		r := newRights()
		s := newService(b, Config{Guard: r})
		openSinks(s, streams, n/streams, false, func(i, n int) *pb.WatchCreateRequest {
			return &pb.WatchCreateRequest{Key: fmt.Appendf(nil, "/registry/pods/%04d-%04d", i, n)}
		})
		changes := map[string]func(){
			"other-client": func() { r.deny("another") },
			"permitted":    func() { r.deny(nil) },
			"revoked":      func() { r.deny(nil, ids.UserSpan([]byte{0}, []byte{0})) },
		}
		for _, name := range []string{"other-client", "permitted", "revoked"} {
			b.Run(fmt.Sprintf("streams=%d/%s", streams, name), func(b *testing.B) {
				for b.Loop() {
					changes[name]()
					s.hub.PermissionsChanged()
					if name == "revoked" {
						b.StopTimer()
						s.grant(r)
						b.StartTimer()
					}
				}
				b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N)/n, "ns/watcher")
			})
		}
		s.close()
	}
}
