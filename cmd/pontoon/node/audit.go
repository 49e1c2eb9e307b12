package node

import (
	"context"
	"crypto/x509"
	"net"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/audit"
	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/internal/peer/tlsserve"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
)

// openAudit starts the log of what clients change.
func (n *Node) openAudit() {
	c := &n.cfg
	n.audit = audit.New(audit.Config{
		Level: c.Audit, Reads: c.AuditReads, Copy: c.AuditCopy,
		FS: c.disk(), Dir: c.AuditDir(), Node: c.Name, ID: n.id.Node,
		NodeName: func(id ids.NodeID) string { return n.peers.List().Node(id).Name },
		Spare: func() int64 {
			free, _ := n.agent.SpareBytes() // the agent is made later, but before there are records
			return free
		},
		Logger: n.log, Registerer: c.Registerer,
	})
	servePeers(n, transport.MethodAuditFiles, n.support, auditHandover{n}.serve)
	n.problems.WatchError(n.audit.CopyErr, problem.AuditOutputBlocked, "audit records do not reach stdout")
}

// leaseExpired records the end of a lease that no client has revoked.
func (n *Node) leaseExpired(id int64, at ids.Revision, err error) {
	n.audit.Record(audit.Call{
		Time: time.Now(), Method: audit.LeaseExpired, User: audit.ClusterUser, Request: &pb.LeaseRevokeRequest{ID: id},
		Response: &pb.LeaseRevokeResponse{Header: &pb.ResponseHeader{Revision: int64(at)}}, Err: err,
	})
}

// peerOf returns the address and the certificate of a caller on the peer port. Either may be nil.
func peerOf(ctx context.Context) (net.Addr, *x509.Certificate) {
	p, ok := peer.FromContext(ctx)
	if !ok {
		return nil, nil
	}
	if info, ok := p.AuthInfo.(credentials.TLSInfo); ok && len(info.State.PeerCertificates) > 0 {
		return p.Addr, info.State.PeerCertificates[0]
	}
	return p.Addr, nil
}

// auditPeer records an event on the peer port.
func (n *Node) auditPeer(c audit.Call, from net.Addr, cert *x509.Certificate) {
	c.Time = time.Now()
	if from != nil {
		c.Address = from.String()
	}
	if cert != nil {
		c.Certificate, c.Serial = cert.Subject.CommonName, cert.SerialNumber.Text(16)
	}
	n.audit.Record(c)
}

// rejections audits failed handshakes on the peer port. A rejected node retries several times a second, which
// would push everything else out of the audit log. So each host and certificate is recorded once a minute, and
// at most rejectionsMax of them.
type rejections struct {
	n     *Node
	mu    sync.Mutex
	since time.Time       // guarded by mu
	seen  map[string]bool // guarded by mu
}

const rejectionsMax = 256

func (r *rejections) record(from net.Addr, why error) {
	if tlsserve.Abandoned(why) {
		return
	}
	cert := tlsserve.RejectedCertificate(why)
	who, _, _ := net.SplitHostPort(from.String())
	if cert != nil {
		who += " " + cert.SerialNumber.Text(16)
	}
	if r.first(who) {
		r.n.auditPeer(audit.Call{
			Method: audit.MemberConnect, Request: why, Err: status.Error(codes.Unauthenticated, why.Error()),
		}, from, cert)
	}
}

func (r *rejections) first(who string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if time.Since(r.since) >= time.Minute {
		r.since, r.seen = time.Now(), map[string]bool{}
	}
	if r.seen[who] || len(r.seen) >= rejectionsMax {
		return false
	}
	r.seen[who] = true
	return true
}
