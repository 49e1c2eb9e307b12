package deploy

import (
	"context"
	"math/rand/v2"
	"net"
	"net/netip"
	"strings"

	"golang.org/x/net/dns/dnsmessage"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"
)

// startDNS serves the names of Services and their pods, at the address that Go asks if there is no resolv.conf.
func (k *kubelet) startDNS() {
	conn, err := net.ListenPacket("udp", "127.0.0.1:53")
	must(k.t, err)
	context.AfterFunc(k.t.Context(), func() { _ = conn.Close() })
	k.wg.Go(func() {
		buf := make([]byte, 1500)
		for {
			n, from, err := conn.ReadFrom(buf)
			if err != nil {
				return
			}
			var m dnsmessage.Message
			if m.Unpack(buf[:n]) != nil || len(m.Questions) != 1 {
				continue
			}
			k.answer(&m)
			if response, err := m.Pack(); err == nil {
				_, _ = conn.WriteTo(response, from) // the client retries
			}
		}
	})
}

func (k *kubelet) answer(m *dnsmessage.Message) {
	q := m.Questions[0]
	m.Response, m.Authoritative, m.Additionals = true, true, nil
	ips := k.resolve(strings.TrimSuffix(q.Name.String(), "."))
	if len(ips) == 0 {
		m.RCode = dnsmessage.RCodeNameError
	}
	if q.Type != dnsmessage.TypeA {
		return
	}
	for _, ip := range ips {
		m.Answers = append(m.Answers, dnsmessage.Resource{
			Header: dnsmessage.ResourceHeader{Name: q.Name, Class: q.Class}, Body: &dnsmessage.AResource{A: ip.As4()},
		})
	}
}

// resolve returns the addresses of a name, in random order. There is no kube-proxy, so a Service with a cluster IP
// also resolves to its pods.
func (k *kubelet) resolve(name string) (ips []netip.Addr) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, s := range k.services.list() {
		selector := labels.SelectorFromValidatedSet(s.Spec.Selector)
		for _, p := range k.pods {
			named := name == s.Name+"."+s.Namespace+".svc" ||
				name == p.host() && p.Spec.Subdomain == s.Name && s.Spec.ClusterIP == corev1.ClusterIPNone
			if named && selector.Matches(labels.Set(p.Labels)) && (p.isReady() || s.Spec.PublishNotReadyAddresses) {
				ips = append(ips, p.ip)
			}
		}
	}
	rand.Shuffle(len(ips), func(i, j int) { ips[i], ips[j] = ips[j], ips[i] })
	return ips
}
